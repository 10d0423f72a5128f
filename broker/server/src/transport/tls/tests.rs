//! Handshake tests using a rustls client, and using input that is not TLS.

use std::{fs, path::Path, sync::Arc};

use primer_harness::{
    ScratchDir,
    certificates::{Authority, IssuedCertificate, write},
};
use rustls::{
    ClientConfig, RootCertStore,
    client::Resumption,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject as _},
    sign::{CertifiedKey, SingleCertAndKey},
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};
use tokio_rustls::TlsConnector;

use super::*;

type ClientStream = tokio_rustls::client::TlsStream<DuplexStream>;
type Accepted = io::Result<(TlsStream<DuplexStream>, Option<ClientName>)>;

/// A listener's files, and the CA that issues all the certificates.
pub(super) struct Setup {
    folder: ScratchDir,
    pub(super) authority: Authority,
    pub(super) options: TlsOptions,
}

impl Setup {
    pub(super) fn new(name: &str) -> Self {
        let folder = ScratchDir::new(name);
        let mut authority = Authority::new("authority");
        let (certificates, key) = authority.server(&["broker.example"]).write(&folder, "server");
        Self { folder, authority, options: TlsOptions { certificates, key, ..TlsOptions::default() } }
    }

    /// Configures the listener with a CA for client certificates.
    pub(super) fn with_client_ca(mut self, requires_certificate: bool) -> Self {
        self.options.client_authorities = Some(write(&self.folder, "ca.pem", &self.authority.certificate_pem));
        self.options.requires_certificate = requires_certificate;
        self
    }

    pub(super) fn load(&self) -> ListenerTls {
        ListenerTls::load(&self.options, ALPN_MQTT).unwrap()
    }

    pub(super) fn client(&self) -> Client {
        Client::new(&self.authority.certificate_pem)
    }

    pub(super) fn path(&self) -> &Path {
        &self.folder
    }
}

pub(super) struct Client {
    roots: RootCertStore,
    identity: Option<(CertificateDer<'static>, PrivateKeyDer<'static>)>,
    alpn: Vec<Vec<u8>>,
    versions: Vec<&'static SupportedProtocolVersion>,
    host: &'static str,
    resumption: Option<Resumption>,
}

impl Client {
    fn new(authority_pem: &str) -> Self {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(authority_pem.as_bytes()).unwrap()).unwrap();
        let versions = vec![&TLS13, &TLS12];
        Self { roots, identity: None, alpn: Vec::new(), versions, host: "broker.example", resumption: None }
    }

    pub(super) fn with(mut self, issued: &IssuedCertificate) -> Self {
        let certificate = CertificateDer::from_pem_slice(issued.certificate_pem.as_bytes()).unwrap();
        self.identity = Some((certificate, PrivateKeyDer::from_pem_slice(issued.key_pem.as_bytes()).unwrap()));
        self
    }

    pub(super) fn with_tls_version(mut self, version: &'static SupportedProtocolVersion) -> Self {
        self.versions = vec![version];
        self
    }

    /// Replaces the client's private key with another certificate's.
    pub(super) fn use_key_from(&mut self, issued: &IssuedCertificate) {
        if let Some((_, key)) = &mut self.identity {
            *key = PrivateKeyDer::from_pem_slice(issued.key_pem.as_bytes()).unwrap();
        }
    }

    pub(super) fn config(self) -> ClientConfig {
        let builder = ClientConfig::builder_with_provider(Arc::new(primer_dial::tls::default_provider()))
            .with_protocol_versions(&self.versions)
            .unwrap()
            .with_root_certificates(self.roots);
        let mut config = match self.identity {
            // Don't check that the key matches the certificate, because a malicious client wouldn't either.
            Some((certificate, key)) => {
                let key = primer_dial::tls::default_provider().key_provider.load_private_key(key).unwrap();
                let certified = CertifiedKey::new(vec![certificate], key);
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(certified)))
            }
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols = self.alpn;
        if let Some(resumption) = self.resumption {
            config.resumption = resumption;
        }
        config
    }

    async fn connect(self, tls: &ListenerTls) -> (io::Result<ClientStream>, Accepted) {
        let host = ServerName::try_from(self.host).unwrap();
        connect(&Arc::new(self.config()), host, tls).await
    }

    /// Connects, and expects success on both sides.
    pub(super) async fn connected(
        self,
        tls: &ListenerTls,
    ) -> (ClientStream, TlsStream<DuplexStream>, Option<ClientName>) {
        let (client, server) = self.connect(tls).await;
        let (server, name) = server.unwrap();
        (client.unwrap(), server, name)
    }

    /// Connects, expects the listener to reject the client, and returns its error.
    pub(super) async fn refused(self, tls: &ListenerTls) -> String {
        let error = self.connect(tls).await.1.map(|_| ()).unwrap_err();
        primer_diagnostic::with_inline_hint(&crate::transport::origin::tls_failure(error))
    }
}

pub(super) async fn connect(
    config: &Arc<ClientConfig>,
    host: ServerName<'static>,
    tls: &ListenerTls,
) -> (io::Result<ClientStream>, Accepted) {
    let (client, server) = duplex(16 * 1024);
    let connecting = TlsConnector::from(Arc::clone(config)).connect(host, client);
    let (client, server) = tokio::join!(connecting, tls.accept(server));
    (client, server)
}

#[tokio::test]
async fn data_round_trips_over_tls_1_2_and_1_3() {
    let setup = Setup::new("both");
    let tls = setup.load();
    for (version, named) in [(&TLS13, "TLSv1_3 "), (&TLS12, "TLSv1_2 ")] {
        let (mut client, mut server, name) = setup.client().with_tls_version(version).connected(&tls).await;
        assert_eq!(name, None);
        assert!(server.cipher().starts_with(named), "{}", server.cipher());
        client.write_all(b"connect").await.unwrap();
        let mut got = [0; 7];
        server.read_exact(&mut got).await.unwrap();
        server.write_all(b"connack").await.unwrap();
        server.flush().await.unwrap();
        client.read_exact(&mut got).await.unwrap();
        assert_eq!(&got, b"connack");
    }
}

#[tokio::test]
async fn only_tls13_rejects_tls_1_2() {
    let mut setup = Setup::new("only13");
    setup.options.only_tls13 = true;
    let tls = setup.load();
    let error = setup.client().with_tls_version(&TLS12).refused(&tls).await;
    assert!(error.contains("no TLS version or cipher suite in common"), "{error}");
    setup.client().connected(&tls).await;
}

#[tokio::test]
async fn alpn_is_offered_but_optional() {
    let setup = Setup::new("alpn");
    let tls = setup.load();
    let offers: [(&[&str], Option<&str>); 4] =
        [(&[], None), (&["mqtt"], Some("mqtt")), (&["x-other", "mqtt"], Some("mqtt")), (&["x-other"], None)];
    for (offered, agreed) in offers {
        let alpn = offered.iter().map(|name| name.as_bytes().to_vec()).collect();
        let (client, server, _) = Client { alpn, ..setup.client() }.connected(&tls).await;
        assert_eq!(server.alpn(), agreed.map(str::as_bytes), "{offered:?}");
        assert_eq!(client.get_ref().1.alpn_protocol(), server.alpn());
    }
}

#[tokio::test]
async fn close_notify_is_sent_but_not_required() {
    let setup = Setup::new("farewell");
    let tls = setup.load();
    let (mut client, mut server, _) = setup.client().connected(&tls).await;
    server.write_all(b"disconnect").await.unwrap();
    server.shutdown().await.unwrap();
    let mut got = Vec::new();
    client.read_to_end(&mut got).await.expect("close_notify must be received");
    assert_eq!(got, b"disconnect");
    let (mut client, mut server, _) = setup.client().connected(&tls).await;
    client.write_all(b"bye").await.unwrap();
    client.flush().await.unwrap();
    drop(client);
    let mut got = Vec::new();
    server.read_to_end(&mut got).await.expect("closing without close_notify must be a normal EOF");
    assert_eq!(got, b"bye");
}

#[tokio::test]
async fn slow_reader_applies_backpressure() {
    let setup = Setup::new("pressure");
    let (mut client, mut server, _) = setup.client().connected(&setup.load()).await;
    let sent = vec![7; 1_000_000];
    let (taken, got) = {
        let mut taken = 0;
        std::future::poll_fn(|cx| {
            while let std::task::Poll::Ready(n) =
                AsyncWrite::poll_write(std::pin::Pin::new(&mut server), cx, &sent[taken..])
            {
                taken += n.unwrap();
            }
            std::task::Poll::Ready(())
        })
        .await;
        assert!(taken <= TLS_UNSENT_BYTES_MAX + 32 * 1024, "{taken}");
        let writing = async {
            server.write_all(&sent[taken..]).await.unwrap();
            server.shutdown().await.unwrap();
        };
        let mut got = Vec::new();
        let ((), read) = tokio::join!(writing, client.read_to_end(&mut got));
        read.unwrap();
        (taken, got)
    };
    assert!(taken > 0 && got == sent);
}

#[tokio::test]
async fn client_name_comes_from_certificate() {
    let mut setup = Setup::new("name").with_client_ca(true);
    let device = setup.authority.client("sensor 7, north", Some("Example"));
    let tls = setup.load();
    for version in [&TLS13, &TLS12] {
        let client = setup.client().with(&device).with_tls_version(version);
        let name = client.connected(&tls).await.2.unwrap();
        assert_eq!(name.common.as_deref(), Some("sensor 7, north"));
        assert_eq!(name.subject, "CN=sensor 7\\, north,O=Example");
    }
}

#[tokio::test]
async fn common_name_with_control_character_is_ignored() {
    let mut setup = Setup::new("control").with_client_ca(true);
    let device = setup.authority.client("admin\0.example", None);
    let name = setup.client().with(&device).connected(&setup.load()).await.2.unwrap();
    assert_eq!((name.common, name.subject.as_str()), (None, "CN=admin\\00.example"));
}

#[tokio::test]
async fn client_certificate_can_be_required_or_optional() {
    let mut setup = Setup::new("required").with_client_ca(true);
    let device = setup.authority.client("device", None);
    let tls = setup.load();
    let error = setup.client().refused(&tls).await;
    assert!(error.contains("client certificate required"), "{error}");
    setup.options.requires_certificate = false;
    let tls = setup.load();
    assert_eq!(setup.client().connected(&tls).await.2, None);
    assert!(setup.client().with(&device).connected(&tls).await.2.is_some());
}

#[tokio::test]
async fn invalid_client_certificates_are_rejected_with_reason() {
    for requires in [true, false] {
        let mut setup = Setup::new("refused").with_client_ca(requires);
        let mut others = Authority::new("authority"); // the same name with another key
        let cases = [
            (others.client("device", None), "the signature is invalid"),
            (Authority::new("another").client("device", None), "not signed by a trusted CA"),
            (setup.authority.expired_client("device"), "certificate has expired"),
            (setup.authority.server(&["device.example"]), "does not include clientAuth"),
        ];
        let tls = setup.load();
        for (issued, expected) in cases {
            let error = setup.client().with(&issued).refused(&tls).await;
            assert!(error.contains("client certificate rejected"), "{error}");
            assert!(error.contains(expected), "{error}");
        }
    }
}

#[tokio::test]
async fn revoked_certificate_is_rejected_after_reload() {
    let mut setup = Setup::new("revoked").with_client_ca(true);
    let good = setup.authority.client("good", None);
    let bad = setup.authority.client("bad", None);
    let list = write(setup.path(), "list.pem", &setup.authority.revoke(&[]));
    setup.options.revoked = Some(list);
    let tls = setup.load();
    let resumption = || Resumption::in_memory_sessions(16);
    let config = Arc::new(Client { resumption: Some(resumption()), ..setup.client().with(&bad) }.config());
    let host = ServerName::try_from("broker.example").unwrap();
    let (client, server) = connect(&config, host.clone(), &tls).await;
    let mut client = client.unwrap();
    let mut server = server.unwrap().0;
    let _ = write(setup.path(), "list.pem", &setup.authority.revoke(&[&bad]));
    assert!(tls.reload().unwrap());
    // Resuming an earlier session does not bypass the revocation list.
    let error = connect(&config, host, &tls).await.1.map(|_| ()).unwrap_err().to_string();
    assert!(error.contains("certificate has been revoked"), "{error}");
    setup.client().with(&good).connected(&tls).await;
    // The existing connection keeps working.
    client.write_all(b"x").await.unwrap();
    assert_eq!(server.read_u8().await.unwrap(), b'x');
}

#[tokio::test]
async fn crl_from_other_ca_is_insufficient() {
    let mut setup = Setup::new("unlisted").with_client_ca(true);
    let list = write(setup.path(), "list.pem", &Authority::new("another").revoke(&[]));
    setup.options.revoked = Some(list);
    let device = setup.authority.client("device", None);
    let error = setup.client().with(&device).refused(&setup.load()).await;
    assert!(error.contains("no revocation list found"), "{error}");
}

#[tokio::test]
async fn reload_swaps_certificate_or_keeps_old_on_error() {
    let mut setup = Setup::new("reload");
    let tls = setup.load();
    let copy = tls.clone();
    let served = |client: &ClientStream| client.get_ref().1.peer_certificates().unwrap()[0].to_vec();
    let (mut old, mut old_server, _) = setup.client().connected(&tls).await;
    assert!(!tls.reload().unwrap(), "reload must report no change");
    fs::remove_file(&setup.options.key).unwrap();
    let error = tls.reload().unwrap_err().to_string();
    assert!(error.contains("server.key"), "{error}");
    let (still, _, _) = setup.client().connected(&copy).await;
    assert_eq!(served(&still), served(&old));
    let _ = setup.authority.server(&["broker.example"]).write(setup.path(), "server");
    assert!(tls.reload().unwrap());
    let (new, _, _) = setup.client().connected(&copy).await;
    assert_ne!(served(&new), served(&old));
    old.write_all(b"x").await.unwrap();
    assert_eq!(old_server.read_u8().await.unwrap(), b'x');
}

#[tokio::test]
async fn files_changed_signals_when_to_reload() {
    let mut setup = Setup::new("look");
    let tls = setup.load();
    assert!(!tls.files_changed() && !tls.files_changed());
    let (certificates, _) = setup.authority.expired_server(&["broker.example"]).write(setup.path(), "server");
    assert!(!tls.files_changed());
    assert!(tls.files_changed());
    let before = tls.expires_at_s();
    assert!(tls.reload().unwrap());
    assert!(tls.expires_at_s() < before);
    assert!(!tls.files_changed() && !tls.files_changed());
    fs::write(&certificates, "broken").unwrap();
    assert!(!tls.files_changed() && tls.files_changed());
    tls.reload().unwrap_err();
    assert!(!tls.files_changed() && !tls.files_changed(), "an error must be reported only once");
}

#[tokio::test]
async fn sni_selects_certificate() {
    let mut setup = Setup::new("sni");
    let other = setup.authority.server(&["*.other.example"]).write(setup.path(), "other");
    setup.options.others.push(other);
    let tls = setup.load();
    Client { host: "a.other.example", ..setup.client() }.connected(&tls).await;
    setup.client().connected(&tls).await;
    let (client, server) = Client { host: "unknown.example", ..setup.client() }.connect(&tls).await;
    assert!(client.is_err());
    let error = server.map(|_| ()).unwrap_err().to_string();
    assert!(error.contains("does not trust the server certificate"), "{error}");
}

#[tokio::test]
async fn client_missing_ca_gets_hint() {
    let setup = Setup::new("untrusted");
    let error = Client::new(&Authority::new("another").certificate_pem).refused(&setup.load()).await;
    assert!(error.contains("configure the client with the CA certificate"), "{error}");
}

/// Sends these bytes, closes the write side, and returns the listener's error.
async fn sent(tls: &ListenerTls, bytes: &[u8]) -> String {
    let (mut client, server) = duplex(1 << 20);
    client.write_all(bytes).await.unwrap();
    client.shutdown().await.unwrap();
    tls.accept(server).await.map(|_| ()).unwrap_err().to_string()
}

#[tokio::test]
async fn non_tls_input_has_descriptive_error() {
    let setup = Setup::new("plain");
    let tls = setup.load();
    let cases: [(&[u8], &str); 6] = [
        (b"\x10\x0c\0\x04MQTT\x04\x02\0\x3c\0\0", "is not using TLS"),
        (b"GET / HTTP/1.1\r\n\r\n", "is not using TLS"),
        (&[0xff; 5000], "is not using TLS"),
        (b"", "connection closed by client"),
        (&[0x16, 3, 1, 0, 100, 1, 0, 0, 96], "connection closed by client"),
        (&[0x16, 3, 1, 0, 4, 1, 0, 0, 0], "protocol error"),
    ];
    for (bytes, expected) in cases {
        let error = sent(&tls, bytes).await;
        assert!(error.contains(expected), "{bytes:?}: {error}");
    }
}

#[tokio::test]
async fn oversized_client_hello_is_rejected() {
    let setup = Setup::new("endless");
    // A 16 MiB ClientHello in 16 KiB records, of which one megabyte is sent.
    let mut bytes = vec![0x16, 3, 1, 0x40, 0, 1, 0xff, 0xff, 0xff];
    bytes.extend([0; 0x4000 - 4]);
    for _ in 0..60 {
        bytes.extend([0x16, 3, 1, 0x40, 0]);
        bytes.extend([0; 0x4000]);
    }
    let error = sent(&setup.load(), &bytes).await;
    assert!(error.contains("protocol error"), "{error}");
}

#[tokio::test]
async fn handshake_succeeds_byte_by_byte() {
    let setup = Setup::new("slow");
    let tls = setup.load();
    let (client, near) = duplex(16 * 1024);
    let (far, server) = duplex(16 * 1024);
    let carrying = async {
        let (mut read, mut write) = tokio::io::split(near);
        let (mut read_back, mut write_back) = tokio::io::split(far);
        let there = async {
            while let Ok(byte) = read.read_u8().await {
                write_back.write_u8(byte).await.unwrap();
                tokio::task::yield_now().await; // the listener receives each byte separately
            }
        };
        tokio::join!(there, tokio::io::copy(&mut read_back, &mut write)).1.unwrap();
    };
    let host = ServerName::try_from("broker.example").unwrap();
    let connecting = TlsConnector::from(Arc::new(setup.client().config())).connect(host, client);
    let handshake = async { tokio::join!(connecting, tls.accept(server)) };
    tokio::select! {
        (client, server) = handshake => (client.unwrap(), server.unwrap()),
        () = carrying => panic!("the connection closed during the handshake"),
    };
}
