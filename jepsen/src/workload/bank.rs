//! The bank workload: transfers between accounts, whose total must be constant on every member.

use anyhow::Result;
use rand::RngExt as _;

use super::crew::{Client, FinalRead, Work};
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
            .ask(Stage::Before, "BEGIN ISOLATION LEVEL REPEATABLE READ")
            .await?;
        let take = format!(
            "UPDATE bank SET balance = balance - {amount} \
             WHERE id = {from} AND balance >= {amount} RETURNING id"
        );
        if session.ask(Stage::Before, &take).await?.is_empty() {
            return Ok(false);
        }
        let give = format!("UPDATE bank SET balance = balance + {amount} WHERE id = {to}");
        session.ask(Stage::Before, &give).await?;
        session.ask(Stage::Commit, "COMMIT").await?;
        Ok(true)
    }
}

impl Work for Bank {
    fn tables(&self) -> String {
        format!(
            "CREATE TABLE bank (id int PRIMARY KEY, balance bigint NOT NULL CHECK (balance >= 0)); \
             INSERT INTO bank SELECT id, {BALANCE} FROM generate_series(1, {ACCOUNTS}) AS id"
        )
    }

    async fn one(&self, session: Session, client: &mut Client) -> (Option<Session>, Kind) {
        if client.chance.random_bool(0.3) {
            return Totals.one(session, client).await;
        }
        let from = client.chance.random_range(1..=ACCOUNTS);
        let to = (from + client.chance.random_range(1..ACCOUNTS) - 1) % ACCOUNTS + 1;
        let amount = client.chance.random_range(1..=20);
        let value = Edn::map([
            ("from", Edn::Integer(from)),
            ("to", Edn::Integer(to)),
            ("amount", Edn::Integer(amount)),
        ]);
        let pending = client.recorder.invoke(client.process, "transfer", value);
        let (reusable, kind, extra) = match self.transfer(&session, (from, to, amount)).await {
            Ok(true) => {
                let fields = session.facts();
                (Some(session), Kind::Ok, fields)
            }
            Ok(false) => (session.give_up().await, Kind::Fail, Vec::new()),
            Err(Outcome { kind, more: extra }) if kind == Kind::Fail => {
                (session.give_up().await, kind, extra)
            }
            Err(Outcome { kind, more: extra }) => (None, kind, extra),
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

impl Work for Totals {
    fn tables(&self) -> String {
        String::new()
    }

    async fn one(&self, session: Session, client: &mut Client) -> (Option<Session>, Kind) {
        let request = ("read", Edn::Nil);
        let read = |rows: &[Vec<String>]| balances(rows).ok();
        client
            .statement(session, Stage::Before, request, READ, read)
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
