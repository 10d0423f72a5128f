//! Keys of the tables about logins beside the password file.

use super::key::{
    Default::{Nothing, Value},
    Key,
};
use crate::kind::{
    Kind::{Boolean, Choice, Claims, Integer, Password, Path, Text, Time, Url},
    Wanted,
};

const SECOND: u64 = 1000;
const DAY: u64 = 24 * 3600 * SECOND;

pub(super) const JWT: &[Key] = &[
    Key::new(
        "secret",
        Password,
        Nothing { means: "none", example: "\"REPLACE-WITH-32-OR-MORE-RANDOM-CHARACTERS-0\"" },
        "Secret for tokens with HS256, HS384 or HS512.",
    ),
    Key::new("secret_base64", Boolean, Value("false"), "Decode the secret from Base64."),
    Key::new(
        "public_key",
        Path(Wanted::File),
        Nothing { means: "none", example: "\"issuer.pem\"" },
        "PEM file with public keys or certificates, for tokens with RSA (RS256 to PS512), ES256, ES384 or EdDSA.",
    ),
    Key::new(
        "jwks_file",
        Path(Wanted::File),
        Nothing { means: "none", example: "\"jwks.json\"" },
        "File with a JSON Web Key Set.",
    ),
    Key::new(
        "jwks_url",
        Url,
        Nothing { means: "none", example: "\"https://id.example.com/.well-known/jwks.json\"" },
        "Address of a JSON Web Key Set. The last fetched keys stay valid while the service is away.",
    ),
    Key::new(
        "jwks_cafile",
        Path(Wanted::File),
        Nothing { means: "the authorities of the system", example: "\"ca.crt\"" },
        "Certificate authorities for `jwks_url`.",
    ),
    Key::new(
        "jwks_refresh",
        Time(SECOND, 30 * DAY, 1),
        Value("5m"),
        "Age of the fetched keys from which a login fetches them again.",
    ),
    Key::new(
        "verify_claims",
        Claims,
        Value(""),
        "Claims that a token must have, such as [\"aud=mqtt\", \"sub=%u\"]. %c is the client identifier, %u the user \
         name.",
    ),
    Key::new(
        "user_claim",
        Text,
        Value("sub"),
        "Claim that replaces the user name of the client, unless `verify_claims` checks the name with %u.",
    ),
    Key::new(
        "leeway",
        Time(0, DAY, SECOND),
        Value("30s"),
        "Time for which a token is valid before its `nbf` and after its `exp`, because clocks differ.",
    ),
];

pub(super) const HOOK: &[Key] = &[
    Key::new(
        "url",
        Url,
        Nothing { means: "no hook", example: "\"https://auth.example.com/mqtt\"" },
        "Address to which the broker posts the logins of users that it does not know.",
    ),
    Key::new(
        "style",
        Choice(&["emqx", "go_auth"]),
        Value("emqx"),
        "Convention of the answers: that of EMQX 5, or of mosquitto-go-auth.",
    ),
    Key::new(
        "response",
        Choice(&["status", "json", "text"]),
        Value("status"),
        "Form of the answers in the style of mosquitto-go-auth, as its `http_response_mode`.",
    ),
    Key::new(
        "authorization",
        Password,
        Nothing { means: "no such header", example: "\"Bearer KEY\"" },
        "Value of the header Authorization in each request.",
    ),
    Key::new(
        "service_cafile",
        Path(Wanted::File),
        Nothing { means: "the authorities of the system", example: "\"ca.crt\"" },
        "Certificate authorities for `url`.",
    ),
    Key::new(
        "timeout",
        Time(10, 600 * SECOND, 1),
        Value("3s"),
        "Time limit of a request. A login waits at most as long again for its turn.",
    ),
    Key::new("max_requests", Integer(1, 128), Value("32"), "Maximum number of simultaneous requests."),
    Key::new(
        "keep",
        Time(0, 366 * DAY, SECOND),
        Value("7d"),
        "Time for which an allowed login is accepted again while the service is away. 0 remembers nothing.",
    ),
];
