//! Collation library versions, compared between hosts before a promotion.
//!
//! The sort order of text can change with the version of glibc or ICU. A standby is a physical
//! copy, so its indexes use the order of the primary's host. A server that sorts differently misses
//! rows in index scans and accepts duplicates in unique indexes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::ids::MemberName;

/// The collation version that PostgreSQL reports on one host for each database's default locale:
/// `de_DE.UTF-8` → `2.36`, `ICU de` → `153.120`. Locales with a fixed order (`C`) are omitted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Collations(pub BTreeMap<String, String>);

impl Collations {
    /// The first locale whose version differs, as (locale, own version, other version). A locale
    /// that only one side has is ignored, because its database may have just been created.
    pub fn difference<'a>(&'a self, other: &'a Collations) -> Option<(&'a str, &'a str, &'a str)> {
        self.0.iter().find_map(|(locale, own_version)| {
            let other = other.0.get(locale)?;
            (own_version != other).then_some((
                locale.as_str(),
                own_version.as_str(),
                other.as_str(),
            ))
        })
    }
}

/// The collation versions of the latest primary, as last seen by a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrimaryCollations {
    /// The primary.
    pub member: MemberName,
    /// The versions that the primary reported.
    pub collations: Collations,
}

impl PrimaryCollations {
    /// Why `member` must not be promoted. `own` is `None` until its running server has reported its
    /// versions. The last primary itself is always eligible, so that a primary can be chosen after
    /// all hosts were upgraded at once.
    pub fn promotion_blocker(
        &self,
        member: &MemberName,
        own: Option<&Collations>,
    ) -> Option<String> {
        let primary = &self.member;
        if primary == member || self.collations.0.is_empty() {
            return None;
        }
        let Some(own) = own else {
            return Some(format!(
                "has not compared its collation versions with {primary}'s yet, which needs a \
                 running server (override with the setting accept_other_collations)"
            ));
        };
        let (locale, own_version, primary_version) = own.difference(&self.collations)?;
        Some(format!(
            "has collation version {own_version} for locale {locale}, but {primary} has {primary_version}: \
             indexes would be corrupt (override with the setting accept_other_collations)"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn collation_version_mismatch_blocks_promotion() {
        let map = |pairs: &[(&str, &str)]| {
            let pairs = pairs
                .iter()
                .map(|(a, b)| ((*a).to_owned(), (*b).to_owned()));
            Collations(pairs.collect())
        };
        let name = |name: &str| name.parse::<MemberName>().expect("valid name");
        let primary = PrimaryCollations {
            member: name("m1"),
            collations: map(&[("de_DE.UTF-8", "2.36"), ("ICU de", "153.120")]),
        };
        let blocker =
            |member: &str, own: &Collations| primary.promotion_blocker(&name(member), Some(own));
        let other = map(&[("ICU de", "153.120"), ("de_DE.UTF-8", "2.41")]);
        let reason = blocker("m2", &other).expect("collation mismatch");
        assert!(
            reason.contains("version 2.41 for locale de_DE.UTF-8, but m1 has 2.36"),
            "{reason}"
        );
        assert_eq!(
            blocker("m1", &other),
            None,
            "the primary stays eligible after an upgrade"
        );
        for alike in [
            primary.collations.clone(),
            map(&[]),
            map(&[("ICU de", "153.120"), ("ICU sv", "9")]),
        ] {
            assert_eq!(blocker("m2", &alike), None, "{alike:?}");
        }
    }
}
