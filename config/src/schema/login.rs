//! Keys of the tables about logins beside the password file.

use super::{
    Default::{Nothing, Value},
    Key,
};
use crate::kind::{
    Kind::{Boolean, Claims, Password, Path, Text, Time, Url},
    Wanted,
};

const SECOND: u64 = 1000;
const DAY: u64 = 24 * 3600 * SECOND;

pub(super) const JWT: &[Key] = &[
    Key::new(
        "secret",
        Password,
        Nothing { means: "none", example: "\"REPLACE-WITH-32-OR-MORE-RANDOM-CHARACTERS-0\"" },
        "Secret for tokens with HS256.",
    )
    .live(),
    Key::new("secret_base64", Boolean, Value("false"), "Decode the secret from Base64.").live(),
    Key::new(
        "public_key",
        Path(Wanted::File),
        Nothing { means: "none", example: "\"issuer.pem\"" },
        "PEM file with public keys or certificates, for tokens with RS256, ES256 or EdDSA.",
    )
    .live(),
    Key::new(
        "jwks_file",
        Path(Wanted::File),
        Nothing { means: "none", example: "\"jwks.json\"" },
        "File with a JSON Web Key Set.",
    )
    .live(),
    Key::new(
        "jwks_url",
        Url,
        Nothing { means: "none", example: "\"https://id.example.com/.well-known/jwks.json\"" },
        "Address of a JSON Web Key Set. The last fetched keys stay valid while the service is away.",
    )
    .live(),
    Key::new(
        "jwks_cafile",
        Path(Wanted::File),
        Nothing { means: "the authorities of the system", example: "\"ca.crt\"" },
        "Certificate authorities for `jwks_url`.",
    )
    .live(),
    Key::new(
        "jwks_refresh",
        Time(SECOND, 30 * DAY, 1),
        Value("5m"),
        "Age of the fetched keys from which a login fetches them again.",
    )
    .live(),
    Key::new(
        "verify_claims",
        Claims,
        Value(""),
        "Claims that a token must have, such as [\"aud=mqtt\", \"sub=%u\"]. %c is the client identifier, %u the user name.",
    )
    .live(),
    Key::new(
        "user_claim",
        Text,
        Value("sub"),
        "Claim that replaces the user name of the client, unless `verify_claims` checks the name with %u.",
    )
    .live(),
];
