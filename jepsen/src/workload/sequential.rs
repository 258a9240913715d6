//! The sequential workload: a client writes the links of a chain in order, each after the previous
//! one was acknowledged. Readers on every member query the links in reverse order.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use anyhow::Result;
use rand::RngExt as _;

use super::clients::{Client, FinalRead, Workload};
use crate::client::{Session, Stage, array};
use crate::history::{Edn, Kind};

/// Number of links in a chain.
const LINKS: i64 = 5;
/// Readers choose among this many of the newest chains.
const NEWEST: i64 = 6;

/// Writes chains.
#[derive(Default)]
pub struct Chains {
    begun: Arc<AtomicI64>,
}

/// Reads chains on one member.
pub struct ChainReader {
    begun: Arc<AtomicI64>,
}

impl Chains {
    /// Creates a reader for these chains.
    pub fn reader(&self) -> ChainReader {
        ChainReader {
            begun: self.begun.clone(),
        }
    }
}

impl Workload for Chains {
    fn setup_sql(&self) -> String {
        "CREATE TABLE sequential (k int NOT NULL, i int NOT NULL, PRIMARY KEY (k, i))".to_owned()
    }

    async fn run_one(&self, session: Session, client: &mut Client) -> (Option<Session>, Kind) {
        let chain = self.begun.fetch_add(1, Ordering::SeqCst);
        let steps = (0..LINKS).map(|link| {
            let sql = format!("INSERT INTO sequential VALUES ({chain}, {link})");
            ("write", Edn::integers([chain, link]), sql)
        });
        client.run_sequence(session, steps.collect()).await
    }

    fn final_reads(&self) -> Vec<FinalRead> {
        vec![FinalRead {
            f: "read-all",
            value: Edn::Nil,
            sql: "SELECT k, array_agg(i ORDER BY i DESC) FROM sequential GROUP BY k ORDER BY k"
                .to_owned(),
            read: |_, rows| {
                let chain = |row: &Vec<String>| {
                    let links = Edn::integers(array(&row[1])?);
                    Ok(Edn::Vector(vec![Edn::Integer(row[0].parse()?), links]))
                };
                Ok(Edn::Vector(rows.iter().map(chain).collect::<Result<_>>()?))
            },
        }]
    }
}

impl Workload for ChainReader {
    fn setup_sql(&self) -> String {
        String::new()
    }

    async fn run_one(&self, session: Session, client: &mut Client) -> (Option<Session>, Kind) {
        let newest = self.begun.load(Ordering::SeqCst);
        let back = client.rng.random_range(0..NEWEST);
        let chain = (newest - back).max(0);
        let value = |links: Edn| Edn::Vector(vec![Edn::Integer(chain), links]);
        let pending = client
            .recorder
            .invoke(client.process, "read", value(Edn::Nil));
        let mut found = Vec::new();
        for link in (0..LINKS).rev() {
            let sql = format!("SELECT 1 FROM sequential WHERE k = {chain} AND i = {link}");
            match session.query(Stage::BeforeCommit, &sql).await {
                Ok(rows) if rows.is_empty() => {}
                Ok(_) => found.push(link),
                Err(outcome) => {
                    let kind = outcome.kind;
                    client.recorder.complete(pending, kind, None, outcome.extra);
                    return (None, kind);
                }
            }
        }
        let result = Some(value(Edn::integers(found)));
        let fields = session.event_fields();
        client.recorder.complete(pending, Kind::Ok, result, fields);
        (Some(session), Kind::Ok)
    }

    fn final_reads(&self) -> Vec<FinalRead> {
        Vec::new()
    }
}
