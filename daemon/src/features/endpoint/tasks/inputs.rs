//! Derives the configuration of this host's pooler and of keepalived from the cluster state.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use cluster_core::base::address::Address;
use cluster_core::features::endpoint::state::setting::Endpoint;
use cluster_core::{Member, NodeId};
use cluster_host::Secret;
use cluster_pooler::config::{Clients, PoolerConfig};
use cluster_pooler::services::{self, Vip};
use cluster_postgres::{ENDPOINT_GROUP, Role};
use ring::digest::{SHA256, digest};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ParsedCertificate;
use tokio::time::timeout;

use super::EndpointTasks;
use crate::reconcile::local_status::LocalStatus;
use crate::sys::limits;

/// PgBouncer's highest `peer_id`.
const MAX_PEER_ID: u64 = 16383;

impl EndpointTasks {
    /// One role for each cluster secret, this member's own first. During a rotation, every member's
    /// own secret is among those of the primary.
    pub(super) fn logins(&self) -> Vec<Role> {
        let keys = self.secret.derive_all("endpoint password").into_iter();
        let role = |key: [u8; 32]| Role {
            name: format!(
                "{ENDPOINT_GROUP}_{}",
                hex::encode(&digest(&SHA256, &key).as_ref()[..4])
            ),
            password: Secret::new(hex::encode(key)),
        };
        keys.map(role).collect()
    }

    /// The certificate chain and the key of this member's PostgreSQL.
    async fn certificate(&self) -> Result<Option<(String, Secret)>, String> {
        let postgres = self.postgres.clone();
        let read = tokio::task::spawn_blocking(move || postgres.options().server_identity());
        match timeout(limits::LOCAL, read).await {
            Ok(Ok(result)) => result.map_err(|error| cluster_host::error_chain(&error)),
            Ok(Err(_)) | Err(_) => {
                Err("could not read the server's certificate in time".to_owned())
            }
        }
    }

    /// Checks that the certificate covers the endpoint. Returns a note if it does not and is the operator's.
    pub(super) async fn check_names(
        &self,
        status: &LocalStatus,
        endpoint: &Endpoint,
    ) -> Result<Option<String>, String> {
        let chain = self
            .certificate()
            .await?
            .map(|(chain, _)| chain)
            .unwrap_or_default();
        let (names, tls) = (
            uncovered_names(&chain, endpoint).join(", "),
            &status.state.security.tls,
        );
        if names.is_empty() {
            Ok(None)
        } else if tls.signing.is_some() && !tls.has_own_ssl() {
            Err("the certificate does not have the endpoint's names yet".to_owned())
        } else {
            Ok(Some(format!(
                "sslmode=verify-full fails, because no certificate names {names}"
            )))
        }
    }

    /// The pooler presents the same certificate as this member's PostgreSQL.
    pub(super) async fn pooler_config(
        &self,
        status: &LocalStatus,
        endpoint: &Endpoint,
    ) -> Result<PoolerConfig, String> {
        let certificate = self.certificate().await?;
        let (state, login) = (&status.state, self.logins().swap_remove(0));
        let peers = state.databases().filter_map(|(_, member)| {
            Some((peer_id(member.node), host(member)?.with_port(endpoint.port)))
        });
        let tls = &state.security.tls;
        // A VIP cannot be bound before it arrives. Enabling one is refused with a list of addresses.
        let options = self.postgres.options();
        let listen = match options.reach().has_listen_list && endpoint.pooler_vip().is_none() {
            true => options.listen_addresses.join(","),
            false => "*".to_owned(),
        };
        Ok(PoolerConfig {
            port: endpoint.port,
            pool_size: endpoint.pool_size,
            pool_mode: endpoint.pool_mode.clone(),
            clients: Clients::Remote {
                auth_user: (login.name, login.password),
                certificate,
                listen,
                peer_id: peer_id(status.own.node),
                peers: peers.collect(),
            },
            server_cas: tls.verifies_replication().then(|| tls.bundle()),
        })
    }

    pub(super) async fn vip(&self, status: &LocalStatus, address: IpAddr) -> Result<Vip, String> {
        let peers = services::peers(&status.state, &status.me, address, limits::LOCAL).await?;
        let ip = match self.http.ip() {
            IpAddr::V4(ip) if ip.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
            IpAddr::V6(ip) if ip.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
            ip => ip,
        };
        let probe = SocketAddr::new(ip, self.http.port());
        Ok(Vip {
            address,
            peers,
            probe,
        })
    }
}

/// The gRPC address is known as soon as a member is added, before its services start.
fn host(member: &Member) -> Option<Address> {
    member.addresses.peer.parse().ok()
}

fn peer_id(node: NodeId) -> u16 {
    u16::try_from(node.0 % MAX_PEER_ID + 1).unwrap_or(1)
}

/// The endpoint's names that the certificate lacks.
fn uncovered_names(chain: &str, endpoint: &Endpoint) -> Vec<String> {
    let der = CertificateDer::from_pem_slice(chain.as_bytes()).ok();
    let parsed = der
        .as_ref()
        .and_then(|der| ParsedCertificate::try_from(der).ok());
    let mut names = endpoint.hosts();
    names.retain(|name| {
        let pair = parsed
            .as_ref()
            .zip(ServerName::try_from(name.as_str()).ok());
        pair.is_none_or(|(certificate, name)| {
            rustls::client::verify_server_name(certificate, &name).is_err()
        })
    });
    names
}
