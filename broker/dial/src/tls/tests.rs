//! TLS tests against an in-process server, using generated certificates.

use std::fs;
use std::path::PathBuf;

use primer_scratch::ScratchDir;
use rcgen::{BasicConstraints, Certificate, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use rustls::{
    ConfigBuilder, ServerConfig,
    server::{WantsServerCert, WebPkiClientVerifier},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
};
use tokio_rustls::TlsAcceptor;

use super::*;
use crate::{open, tests::with_hint};

/// A server, and a directory of certificates for it and its client.
struct Rig {
    folder: ScratchDir,
    server: Server,
}

/// Starts a server that has a certificate for `name` and sends "hi" to every client it accepts.
async fn rig(test: &str, name: &str, wants_client: bool) -> Rig {
    let folder = ScratchDir::new(test);
    let mut params = CertificateParams::new(Vec::new()).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let authority = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
    let make = |name: &str| {
        let key = KeyPair::generate().unwrap();
        let params = CertificateParams::new(vec![name.to_owned()]).unwrap();
        (params.signed_by(&key, &authority).unwrap(), key)
    };
    folder.write("ca.pem", authority.pem());
    let (cert, key) = make("client");
    folder.write("client.pem", cert.pem());
    folder.write("client.key", key.serialize_pem());
    let (cert, key) = make(name);
    let provider = Arc::new(default_provider());
    let builder = ServerConfig::builder_with_provider(Arc::clone(&provider)).with_safe_default_protocol_versions();
    let builder = if wants_client {
        let mut roots = RootCertStore::empty();
        roots.add(authority.der().clone()).unwrap();
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider).build().unwrap();
        builder.unwrap().with_client_cert_verifier(verifier)
    } else {
        builder.unwrap().with_no_client_auth()
    };
    let port = Some(serve(builder, &cert, &key).await);
    let tls = ClientTlsOptions { cafile: Some(folder.file("ca.pem")), ..ClientTlsOptions::default() };
    let server = Server { host: Some("localhost".to_owned()), port, tls, ..Server::default() };
    Rig { folder, server }
}

/// Starts a server with the given certificate and returns its port.
async fn serve(builder: ConfigBuilder<ServerConfig, WantsServerCert>, cert: &Certificate, key: &KeyPair) -> u16 {
    let key = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
    let config = builder.with_single_cert(vec![cert.der().clone()], key).unwrap();
    let acceptor = TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let acceptor = acceptor.clone();
            tokio::spawn(async move {
                if let Ok(mut stream) = acceptor.accept(stream).await {
                    let _ = stream.write_all(b"hi").await;
                    let _ = stream.shutdown().await;
                }
            });
        }
    });
    port
}

/// Starts a server with a self-signed certificate.
async fn self_signed_rig(test: &str, change: impl FnOnce(&mut CertificateParams)) -> Rig {
    let folder = ScratchDir::new(test);
    let mut params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    change(&mut params);
    let key = KeyPair::generate().unwrap();
    let cert = params.self_signed(&key).unwrap();
    let cafile = Some(folder.write("server.pem", cert.pem()));
    let builder = ServerConfig::builder_with_provider(Arc::new(default_provider()));
    let builder = builder.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let port = Some(serve(builder, &cert, &key).await);
    let tls = ClientTlsOptions { cafile, ..ClientTlsOptions::default() };
    let server = Server { host: Some("localhost".to_owned()), port, tls, ..Server::default() };
    Rig { folder, server }
}

/// Returns the server's greeting, or the reason why the connection failed.
async fn greet(server: &Server) -> Result<String, String> {
    let config = config(server).map_err(with_hint)?;
    let mut link = open(server, config.as_ref()).await.map_err(with_hint)?;
    let mut text = String::new();
    link.read_to_string(&mut text).await.map_err(|error| with_hint(crate::reason(&error)))?;
    Ok(text)
}

#[tokio::test]
async fn server_signed_by_trusted_ca_is_accepted() {
    let mut rig = rig("trusted", "localhost", false).await;
    assert_eq!(greet(&rig.server).await.as_deref(), Ok("hi"));
    rig.server.tls.version = Some(12);
    rig.server.tls.ciphers = Some("ECDHE-ECDSA-AES256-GCM-SHA384".to_owned());
    assert_eq!(greet(&rig.server).await.as_deref(), Ok("hi"));
    rig.server.tls.cafile = None;
    rig.server.tls.capath = Some(rig.folder.path().to_owned());
    assert_eq!(greet(&rig.server).await.as_deref(), Ok("hi"));
}

#[tokio::test]
async fn hostname_mismatch_is_rejected_unless_insecure() {
    let mut rig = rig("name", "elsewhere.example", false).await;
    let why = greet(&rig.server).await.expect_err("another name");
    assert!(why.contains("not valid for \"localhost\"") && why.contains("--insecure"), "{why}");
    rig.server.tls.insecure = true;
    assert_eq!(greet(&rig.server).await.as_deref(), Ok("hi"));
}

#[tokio::test]
async fn insecure_still_requires_trusted_ca() {
    let mut rig = rig("authority", "localhost", false).await;
    let other = self::rig("other-authority", "localhost", false).await;
    rig.server.tls.cafile = Some(other.folder.file("ca.pem"));
    for insecure in [false, true] {
        rig.server.tls.insecure = insecure;
        let why = greet(&rig.server).await.expect_err("another authority");
        assert!(why.contains("specify the CA certificate with `--cafile`"), "{insecure}: {why}");
    }
}

#[tokio::test]
async fn client_presents_configured_certificate() {
    let mut rig = rig("client", "localhost", true).await;
    let why = greet(&rig.server).await.expect_err("no certificate");
    assert_eq!(why, "server requires a client certificate (hint: specify one with `--cert` and `--key`)");
    rig.server.tls.cert = Some(rig.folder.file("client.pem"));
    rig.server.tls.key = Some(rig.folder.file("client.key"));
    assert_eq!(greet(&rig.server).await.as_deref(), Ok("hi"));
}

#[tokio::test]
async fn client_certificate_from_other_ca_gets_hint() {
    let mut rig = rig("stranger", "localhost", true).await;
    let other = self::rig("other-stranger", "localhost", true).await;
    rig.server.tls.cert = Some(other.folder.file("client.pem"));
    rig.server.tls.key = Some(other.folder.file("client.key"));
    let why = greet(&rig.server).await.expect_err("another authority");
    assert!(why.contains("`--cert` may have been issued by a different CA with the same name"), "{why}");
}

#[tokio::test]
async fn self_signed_certificate_in_cafile_is_accepted() {
    let mut rig = self_signed_rig("alone", |_| ()).await;
    assert_eq!(greet(&rig.server).await.as_deref(), Ok("hi"));
    rig.server.host = Some("127.0.0.1".to_owned());
    let why = greet(&rig.server).await.expect_err("another name");
    assert!(why.contains("server certificate is not valid for \"127.0.0.1\""), "{why}");
    rig.server.tls.insecure = true;
    assert_eq!(greet(&rig.server).await.as_deref(), Ok("hi"));
}

#[tokio::test]
async fn self_signed_certificate_not_in_cafile_is_rejected() {
    let mut rig = self_signed_rig("unknown", |_| ()).await;
    let other = self_signed_rig("known", |_| ()).await;
    rig.server.tls.cafile = Some(other.folder.file("server.pem"));
    for insecure in [false, true] {
        rig.server.tls.insecure = insecure;
        let why = greet(&rig.server).await.expect_err("a different certificate with the same name must be rejected");
        assert!(why.contains("is a CA certificate (CA:TRUE) (hint: reissue the certificate with `-addext"), "{why}");
    }
}

#[tokio::test]
async fn self_signed_certificate_must_be_within_validity_period() {
    let past = |params: &mut CertificateParams| params.not_after = rcgen::date_time_ymd(2001, 1, 1);
    let why =
        greet(&self_signed_rig("past", past).await.server).await.expect_err("an expired certificate must be rejected");
    assert!(why.ends_with("server certificate has expired"), "{why}");
    let future = |params: &mut CertificateParams| params.not_before = rcgen::date_time_ymd(4000, 1, 1);
    let why = greet(&self_signed_rig("future", future).await.server)
        .await
        .expect_err("a certificate that is not yet valid must be rejected");
    assert!(why.contains("server certificate is not valid yet"), "{why}");
}

#[tokio::test]
async fn missing_subject_alt_name_gets_specific_hint() {
    let mut rig = self_signed_rig("nameless", |params| params.subject_alt_names.clear()).await;
    let why = greet(&rig.server).await.expect_err("no names");
    assert!(why.contains("has no subjectAltName") && why.contains("-addext subjectAltName=DNS:localhost"), "{why}");
    rig.server.host = Some("127.0.0.1".to_owned());
    let why = greet(&rig.server).await.expect_err("no names");
    assert!(why.contains("-addext subjectAltName=IP:127.0.0.1"), "{why}");
}

#[tokio::test]
async fn plaintext_server_gets_port_hint() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let rig = rig("plain", "localhost", false).await;
    let port = Some(listener.local_addr().unwrap().port());
    let tls = ClientTlsOptions { cafile: Some(rig.folder.file("ca.pem")), ..ClientTlsOptions::default() };
    let server = Server { host: Some("127.0.0.1".to_owned()), port, tls, ..Server::default() };
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let _ = stream.write_all(&[0x20, 2, 0, 0, 0, 0, 0, 0]).await;
        }
    });
    let why = greet(&server).await.expect_err("no TLS");
    assert!(why.contains("check that the server uses TLS on this port"), "{why}");
}

#[test]
fn invalid_tls_files_are_named_in_errors() {
    let folder = ScratchDir::new("files");
    let write = |name: &str, content: &str| Some(folder.write(name, content));
    let locked = "-----BEGIN ENCRYPTED PRIVATE KEY-----\nAAAA\n-----END ENCRYPTED PRIVATE KEY-----\n";
    let none = write("none.pem", "nothing");
    let refused = |tls: ClientTlsOptions, expected: &str| {
        let why = with_hint(make(&tls).expect_err(expected));
        assert!(why.contains(expected), "{expected:?} not found in {why}");
    };
    let ca = {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let cert = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        write("ca.pem", &cert.pem())
    };
    let with = |cert: Option<PathBuf>, key: Option<PathBuf>| ClientTlsOptions {
        cafile: ca.clone(),
        cert,
        key,
        ..ClientTlsOptions::default()
    };
    refused(
        ClientTlsOptions { cafile: none.clone(), ..ClientTlsOptions::default() },
        &format!("no certificate found in `--cafile` {}", folder.file("none.pem").display()),
    );
    refused(
        ClientTlsOptions { cafile: Some("/no/such.pem".into()), ..ClientTlsOptions::default() },
        "`--cafile` /no/such.pem: ",
    );
    refused(
        ClientTlsOptions { capath: Some("/no/such".into()), ..ClientTlsOptions::default() },
        "`--capath` /no/such: ",
    );
    refused(with(none.clone(), none.clone()), "`--cert` ");
    refused(
        with(ca.clone(), none.clone()),
        &format!("no private key found in `--key` {}", folder.file("none.pem").display()),
    );
    let other = write("other.key", &KeyPair::generate().unwrap().serialize_pem());
    refused(with(ca.clone(), other), "other.key does not match the certificate in `--cert` ");
    refused(with(ca.clone(), write("locked.key", locked)), "locked.key: encrypted private keys are not supported");
    let ciphers = ClientTlsOptions { ciphers: Some("RC4-MD5".to_owned()), ..with(None, None) };
    refused(ciphers, "unsupported cipher \"RC4-MD5\" in `--ciphers` (hint: supported ciphers are ECDHE-");
    fs::remove_file(folder.file("ca.pem")).unwrap();
    refused(
        ClientTlsOptions { capath: Some(folder.path().to_owned()), ..ClientTlsOptions::default() },
        "no PEM certificates found in `--capath`",
    );
}
