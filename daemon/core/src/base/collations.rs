//! Compares a host's collation libraries with the versions that the databases have recorded.
//!
//! The sort order of text can change with the version of glibc or ICU. A server that sorts differently
//! from the one that built an index misses rows in index scans and accepts duplicates.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::check::CheckResult;
use super::ids::MemberName;

/// The databases that a message names for each version.
const MAX_NAMED: usize = 5;

/// Joins two versions in the catalog once both may have sorted the data. No library reports such a
/// version, so every host has a mismatch until the indexes are rebuilt and the version is refreshed.
pub const MIXED: &str = " and ";

/// The version that one host has for each locale: `de_DE.UTF-8` → `2.36`, `ICU de` → `153.120`.
/// Locales with a fixed order (`C`) are omitted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Collations(pub BTreeMap<String, String>);

/// For each locale and version on one host, a fingerprint of the order in which it sorts sample text.
pub type SortOrders = BTreeMap<String, String>;

/// The collation versions of the latest primary, as last seen by a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrimaryCollations {
    /// The primary.
    pub member: MemberName,
    /// The versions that the primary reported.
    pub collations: Collations,
    /// The [`SortOrders`] that it has reported, the current one last.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub sort_orders: BTreeMap<String, Vec<String>>,
}

/// A collation in use whose version on this host is not the one that its database has recorded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mismatch {
    /// The database's name.
    pub database: String,
    /// The quoted name of the collation, or `None` for the database's default.
    pub collation: Option<String>,
    /// Its key in [`Collations`].
    pub locale: String,
    /// The version in the catalog.
    pub recorded: String,
    /// The version on this host.
    pub actual: String,
}

impl Mismatch {
    /// Whether the catalog says that a primary with another version has accepted writes.
    pub fn is_mixed(&self) -> bool {
        self.recorded.contains(MIXED)
    }

    fn remedy(&self) -> String {
        let database = format!("\"{}\"", self.database.replace('"', "\"\""));
        let refresh = match &self.collation {
            Some(collation) => format!("ALTER COLLATION {collation} REFRESH VERSION"),
            None => format!("ALTER DATABASE {database} REFRESH COLLATION VERSION"),
        };
        let rebuild = format!(
            "connect to the database {database} on the primary, run `REINDEX DATABASE {database}` \
             and then `{refresh}`, and repeat that for any other database"
        );
        match self.is_mixed() {
            true => format!("a primary with another version has accepted writes: {rebuild}"),
            false => format!(
                "once the primary has this version, {rebuild}. Or install the recorded version on \
                 this host"
            ),
        }
    }
}

/// What a member knows about the sort order of its data.
#[derive(Clone, Debug, Default)]
pub struct CollationFacts {
    /// The mismatches of the databases' defaults. `None` until the running server has answered.
    pub defaults: Option<Vec<Mismatch>>,
    /// The mismatches of the collations that columns, indexes and domains name.
    pub objects: Vec<Mismatch>,
    /// Whether `objects` covers every database.
    pub has_all_objects: bool,
    /// How this host sorts. `None` until the running server has been asked.
    pub sort_orders: Option<SortOrders>,
    /// The versions of the last primary that reported them.
    pub of_primary: Option<PrimaryCollations>,
}

impl CollationFacts {
    fn mismatches(&self) -> impl Iterator<Item = &Mismatch> {
        self.defaults.iter().flatten().chain(&self.objects)
    }

    /// How this host's order differs, unless it `is_among` those of the primary for every locale.
    fn other_order(&self, is_among: fn(&[String], &String) -> bool) -> Option<String> {
        let primary = self.of_primary.as_ref()?;
        let differs = |(name, own): &(&String, &String)| {
            let theirs = primary.sort_orders.get(*name);
            theirs.is_some_and(|theirs| !is_among(theirs, own))
        };
        let (name, _) = self.sort_orders.iter().flatten().find(differs)?;
        Some(format!("sorts {name} differently from {}", primary.member))
    }

    /// Whether a promotion waits for this host to sort the samples.
    pub fn lacks_sort_orders(&self) -> bool {
        let is_needed = |primary: &PrimaryCollations| !primary.sort_orders.is_empty();
        self.sort_orders.is_none() && self.of_primary.as_ref().is_some_and(is_needed)
    }

    /// The result of the check `collation-versions`, or `None` if it is not known.
    pub fn check(&self) -> Option<CheckResult> {
        let Some(first) = self.mismatches().next() else {
            if let Some(difference) = self.other_order(|theirs, own| theirs.last() == Some(own)) {
                let remedy = "install the same locale and library packages on every host. If the \
                    primary's have changed, run `REINDEX DATABASE` in each database afterwards";
                return Some(CheckResult::failed(
                    format!("this host {difference}"),
                    remedy,
                ));
            }
            let is_complete =
                self.defaults.is_some() && self.has_all_objects && !self.lacks_sort_orders();
            return is_complete.then_some(CheckResult::Passed);
        };
        let mut users = BTreeMap::<_, BTreeSet<&str>>::new();
        for it in self.mismatches() {
            let versions = (&it.locale, &it.actual, &it.recorded);
            users.entry(versions).or_default().insert(&it.database);
        }
        let problems = users.into_iter().map(|((locale, actual, recorded), all)| {
            let mut names = Vec::from_iter(all.iter().copied().take(MAX_NAMED)).join(", ");
            if all.len() > MAX_NAMED {
                names += &format!(" and {} more", all.len() - MAX_NAMED);
            }
            format!("locale {locale} has version {actual}, but {recorded} is recorded in database {names}")
        });
        Some(CheckResult::of(&Vec::from_iter(problems), &first.remedy()))
    }

    /// Why `member` must not be promoted: it would corrupt indexes that were right on the last primary.
    /// A mismatch that the primary had too is no reason. That primary itself is always eligible, so
    /// that one can be chosen after all hosts were upgraded at once.
    pub fn promotion_blocker(&self, member: &MemberName) -> Option<String> {
        let PrimaryCollations {
            member: primary,
            collations: Collations(versions),
            ..
        } = self.of_primary.as_ref()?;
        if primary == member {
            return None;
        }
        let cause = if let Some(difference) = self.other_order(<[String]>::contains) {
            format!("{difference}: text indexes would be corrupt")
        } else if self.lacks_sort_orders() || self.defaults.is_none() && !versions.is_empty() {
            "has not compared its collation versions yet, which needs a running server".to_owned()
        } else {
            let was_right = |it: &&Mismatch| versions.get(&it.locale) == Some(&it.recorded);
            let it = self.mismatches().find(was_right)?;
            format!(
                "has collation version {} for locale {}, but {primary} has {}: the indexes of \
                 database {} would be corrupt",
                it.actual, it.locale, it.recorded, it.database
            )
        };
        Some(format!(
            "{cause} (override with the setting accept_other_collations)"
        ))
    }
}
