//! The steps of a run, which depend only on the seed.

use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};

/// What happens between two checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// `site switchover`.
    Switchover,
    /// `demote-cluster`, then `promote-cluster` on the other site.
    DemoteAndPromote,
    /// Every host of the active site loses power, and returns after the other site's promotion.
    LoseSite(Promotion),
    /// All hosts of the active site but one are destroyed.
    LoseQuorum(Survivor),
    /// `ALTER ROLE` changes the application's password.
    ChangePassword,
    /// A new host with another address takes the place of a member.
    ReplaceMember {
        /// Whether the member belongs to the active site.
        is_active: bool,
        /// Its position in the site.
        member: usize,
    },
}

/// How the passive site is promoted after a disaster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Promotion {
    /// `handoff database`.
    Handoff,
    /// `promote-cluster`.
    Forced,
}

/// The member that survives the loss of its quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Survivor {
    /// The primary.
    Primary,
    /// A standby that was streaming.
    Standby,
    /// A standby that was cut off from the primary, so that the passive site is ahead of it.
    LaggingStandby,
}

const SWITCHES: [Step; 4] = [
    Step::Switchover,
    Step::Switchover,
    Step::Switchover,
    Step::DemoteAndPromote,
];
const DISASTERS: [Step; 5] = [
    Step::LoseSite(Promotion::Handoff),
    Step::LoseSite(Promotion::Forced),
    Step::LoseQuorum(Survivor::Primary),
    Step::LoseQuorum(Survivor::Standby),
    Step::LoseQuorum(Survivor::LaggingStandby),
];

/// Shuffles the switches and disasters. Of every three, one follows a new password and one a
/// replacement.
pub fn plan(seed: u64, switches: usize, disasters: usize) -> Vec<Step> {
    let mut random = StdRng::seed_from_u64(seed);
    let mut events = deal(SWITCHES, switches, &mut random);
    events.extend(deal(DISASTERS, disasters, &mut random));
    events.shuffle(&mut random);
    let passwords = deal([true, false, false], events.len(), &mut random);
    let replacements = deal([true, false, false], events.len(), &mut random);
    let mut is_active = random.random();
    let mut steps = Vec::new();
    for (index, event) in events.into_iter().enumerate() {
        if passwords[index] {
            steps.push(Step::ChangePassword);
        }
        if replacements[index] {
            let member = random.random_range(0..3);
            steps.push(Step::ReplaceMember { is_active, member });
            is_active = !is_active;
        }
        steps.push(event);
    }
    steps
}

/// Draws `count` items, and uses all of them before it repeats one.
fn deal<T: Copy, const N: usize>(mut items: [T; N], count: usize, random: &mut StdRng) -> Vec<T> {
    let rounds = std::iter::repeat_with(|| {
        items.shuffle(random);
        items
    });
    rounds.flatten().take(count).collect()
}
