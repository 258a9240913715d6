//! The bank workload: transfers between accounts, whose total must be constant on every member.

use anyhow::Result;
use rand::RngExt as _;

use super::clients::{Client, FinalRead, Workload};
use crate::client::{Outcome, Session, Stage};
use crate::history::{Edn, Kind};

/// The number of accounts.
pub const ACCOUNTS: i64 = 8;
/// The initial balance of each account.
pub const BALANCE: i64 = 100;

const READ: &str = "SELECT id, balance FROM bank ORDER BY id";

/// Transfers money and reads balances on the primary.
pub struct Bank;

/// Reads balances on one member.
pub struct Totals;

impl Bank {
    /// Runs and commits a transfer. Returns `false` if the balance was insufficient.
    async fn transfer(
        &self,
        session: &Session,
        (from, to, amount): (i64, i64, i64),
    ) -> Result<bool, Outcome> {
        session
            .query(Stage::BeforeCommit, "BEGIN ISOLATION LEVEL REPEATABLE READ")
            .await?;
        let take = format!(
            "UPDATE bank SET balance = balance - {amount} \
             WHERE id = {from} AND balance >= {amount} RETURNING id"
        );
        if session.query(Stage::BeforeCommit, &take).await?.is_empty() {
            return Ok(false);
        }
        let give = format!("UPDATE bank SET balance = balance + {amount} WHERE id = {to}");
        session.query(Stage::BeforeCommit, &give).await?;
        session.query(Stage::Commit, "COMMIT").await?;
        Ok(true)
    }
}

impl Workload for Bank {
    fn setup_sql(&self) -> String {
        format!(
            "CREATE TABLE bank (id int PRIMARY KEY, balance bigint NOT NULL CHECK (balance >= 0)); \
             INSERT INTO bank SELECT id, {BALANCE} FROM generate_series(1, {ACCOUNTS}) AS id"
        )
    }

    async fn run_one(&self, session: Session, client: &mut Client) -> (Option<Session>, Kind) {
        if client.rng.random_bool(0.3) {
            return Totals.run_one(session, client).await;
        }
        let from = client.rng.random_range(1..=ACCOUNTS);
        let to = (from + client.rng.random_range(1..ACCOUNTS) - 1) % ACCOUNTS + 1;
        let amount = client.rng.random_range(1..=20);
        let value = Edn::map([
            ("from", Edn::Integer(from)),
            ("to", Edn::Integer(to)),
            ("amount", Edn::Integer(amount)),
        ]);
        let pending = client.recorder.invoke(client.process, "transfer", value);
        let (reusable, kind, extra) = match self.transfer(&session, (from, to, amount)).await {
            Ok(true) => {
                let fields = session.event_fields();
                (Some(session), Kind::Ok, fields)
            }
            Ok(false) => (session.rollback().await, Kind::Fail, Vec::new()),
            Err(Outcome { kind, extra }) if kind == Kind::Fail => {
                (session.rollback().await, kind, extra)
            }
            Err(Outcome { kind, extra }) => (None, kind, extra),
        };
        client.recorder.complete(pending, kind, None, extra);
        (reusable, kind)
    }

    fn final_reads(&self) -> Vec<FinalRead> {
        vec![FinalRead {
            f: "read",
            value: Edn::Nil,
            sql: READ.to_owned(),
            read: |_, rows| balances(rows),
        }]
    }
}

impl Workload for Totals {
    fn setup_sql(&self) -> String {
        String::new()
    }

    async fn run_one(&self, session: Session, client: &mut Client) -> (Option<Session>, Kind) {
        let request = ("read", Edn::Nil);
        let read = |rows: &[Vec<String>]| balances(rows).ok();
        client
            .statement(session, Stage::BeforeCommit, request, READ, read)
            .await
    }

    fn final_reads(&self) -> Vec<FinalRead> {
        Vec::new()
    }
}

/// Encodes balances as `{1 100 2 80}`, the format that elle-cli reads.
fn balances(rows: &[Vec<String>]) -> Result<Edn> {
    let pair = |row: &Vec<String>| {
        let number = |index: usize| anyhow::Ok(Edn::Integer(row[index].parse()?));
        Ok((number(0)?, number(1)?))
    };
    Ok(Edn::Map(rows.iter().map(pair).collect::<Result<_>>()?))
}
