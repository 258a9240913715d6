//! Two rounds of the host campaign. The campaign profile `hosts` runs the whole table.
#![allow(missing_docs)]

use crate::short_campaign::campaign;

#[test]
fn the_verdict_agrees_with_clients_when_shared_memory_is_deleted() {
    campaign(&["hosts", "--fault=shared-memory", "--target=primary"]);
}

#[test]
fn a_synchronous_standby_that_is_cut_off_fails_the_read_checks() {
    campaign(&["hosts", "--fault=isolation", "--target=standby", "--k=2"]);
}
