//! Every metric: name, kind, help. A scrape is one registry filled from the board, so no series
//! outlives what it is about. The `patroni_*` names and values are Patroni's, to the letter.

mod backups;
mod checks;
mod daemon;
mod durability;
mod patroni;
mod sheet;

use std::time::Duration;

use crate::api::objectives;
use crate::board::{Board, LeaseView};

use backups::{archive, audit, copies, promised, scheduled_backups, verifications};
use daemon::{callbacks, own};
use durability::{durability, members};
use patroni::patroni;
use sheet::Sheet;

/// What Prometheus scrapes.
pub fn text(board: &Board, lease: &dyn LeaseView, wall: Duration) -> String {
    let mut sheet = Sheet::new(board);
    patroni(&mut sheet, board, lease, wall);
    own(&mut sheet, board, lease);
    durability(&mut sheet, board, lease.now());
    archive(&mut sheet, &board.own, wall);
    audit(&mut sheet, board);
    copies(&mut sheet, &board.copies);
    scheduled_backups(&mut sheet, &board.state);
    callbacks(&mut sheet, &board.callbacks);
    verifications(&mut sheet, &board.state);
    promised(&mut sheet, &objectives::of(board, lease.now(), wall));
    members(&mut sheet, board, lease.now());
    checks::checks(&mut sheet, board, lease.now());
    sheet.text()
}
