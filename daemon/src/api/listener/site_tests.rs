//! Connections from a paired site to a real listener, for each kind of certificate at either end.

use std::path::Path;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use tonic::transport::Endpoint;

use super::tests::{LIMIT, call, listen};
use crate::sys::tls::{self, BuiltInMode, BuiltInTls, SourceCas, Tls, TlsFiles, Weakness};

/// A CA, and a certificate of it with its key.
struct Pki {
    ca: String,
    certificate: String,
    key: String,
}

impl Pki {
    fn new(name: &str, host: &str) -> Pki {
        let mut parameters = CertificateParams::default();
        parameters.distinguished_name.push(DnType::CommonName, name);
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let ca = CertifiedIssuer::self_signed(parameters, KeyPair::generate().unwrap()).unwrap();
        let key = KeyPair::generate().unwrap();
        let mut leaf = CertificateParams::new([host.to_owned()]).unwrap();
        leaf.distinguished_name.push(DnType::CommonName, "member");
        Pki {
            certificate: leaf.signed_by(&key, &ca).unwrap().pem(),
            key: key.serialize_pem(),
            ca: ca.pem(),
        }
    }

    fn builtin(&self) -> Tls {
        let tls = Tls::default();
        let builtin = BuiltInTls {
            mode: BuiltInMode::Require,
            server: Some((self.certificate.clone(), self.key.clone())),
            trusted_pem: self.ca.clone(),
        };
        tls.set_builtin(builtin).unwrap();
        tls
    }

    fn external(&self, directory: &Path) -> Tls {
        let write = |name: &str, text: &str| {
            std::fs::write(directory.join(name), text).unwrap();
            directory.join(name)
        };
        let files = TlsFiles {
            certificate: write("tls.crt", &self.certificate),
            key: write("tls.key", &self.key),
            key_password: None,
            authority: write("ca.crt", &self.ca),
            client_auth: false,
            http_client_auth: tls::HttpClientAuth::None,
        };
        Tls::load(&files).unwrap()
    }
}

/// What the connection lacks, and whether the server identified the client.
async fn poll(client: &Tls, server: &Tls, cas: &[&Pki]) -> (&'static str, bool) {
    let (address, _stop) = listen(server).await;
    let cas: Vec<String> = cas.iter().map(|pki| pki.ca.clone()).collect();
    let connector = client.client().for_paired_site(&cas);
    let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
    let answer = call(&tls::channel(endpoint, LIMIT, Some(&connector))).await;
    let outcome = match connector.weakness() {
        _ if answer.code() != tonic::Code::PermissionDenied => "refused",
        None => "nothing",
        Some(Weakness::PlainText) => "encryption",
        Some(Weakness::Unverified(_)) => "verification",
    };
    (outcome, answer.message() == "member")
}

#[tokio::test]
async fn a_poll_verifies_the_other_site_or_says_why_not() {
    let directory = tempfile::tempdir().unwrap();
    // The built-in certificates do not name the address, as behind NAT.
    let (east, west) = (Pki::new("east", "db1"), Pki::new("west", "db2"));
    let (own, other) = (Pki::new("own", "127.0.0.1"), Pki::new("other", "db3"));
    let (a, b, plain) = (east.builtin(), west.builtin(), Tls::default());
    let external = own.external(directory.path());
    let source = |pki: &Pki| {
        let path = directory.path().join("source.crt");
        std::fs::write(&path, &pki.ca).unwrap();
        a.clone()
            .with_source_cas(SourceCas::load("key", &path).unwrap())
    };
    let (trusts_own, trusts_other) = (source(&own), source(&other));
    let misnamed = other.external(directory.path());
    let cases: [(&Tls, &Tls, &[&Pki], _); 12] = [
        (&a, &b, &[&west], ("nothing", false)),
        (&a, &b, &[&east], ("verification", false)),
        (&a, &b, &[], ("verification", false)),
        (&plain, &b, &[&west], ("nothing", false)),
        (&a, &plain, &[&west], ("encryption", false)),
        (&external, &b, &[&west], ("nothing", false)),
        (&external, &b, &[], ("refused", false)),
        (&external, &plain, &[&west], ("refused", false)),
        (&external, &external, &[], ("nothing", true)),
        (&a, &external, &[], ("verification", false)),
        (&trusts_own, &external, &[], ("nothing", false)),
        (&trusts_other, &misnamed, &[], ("verification", false)),
    ];
    for (number, (client, server, cas, expected)) in cases.into_iter().enumerate() {
        assert_eq!(poll(client, server, cas).await, expected, "case {number}");
    }
}
