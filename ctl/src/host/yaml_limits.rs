//! Refuses a YAML document that would take much time or memory to read.
//!
//! An alias repeats its value, so the limits apply to the document with its aliases expanded.

use std::cell::Cell;
use std::fmt;

use cluster_host::text::MAX_BYTES;
use serde::de::{self, DeserializeSeed, Deserializer, VariantAccess as _, Visitor};

const MAX_VALUES: usize = 50_000;
const MAX_DEPTH: usize = 32;
/// The parser reads the whole document first, in a time that grows with the square of their nesting.
const MAX_BRACKETS: usize = 1000;

/// Checks the syntax and the limits, without building the document.
///
/// # Errors
/// The document is invalid or exceeds a limit.
pub fn check(text: &str) -> Result<(), serde_yaml_ng::Error> {
    if text.matches(['[', '{']).count() > MAX_BRACKETS {
        let cause = format!("the document has more than {MAX_BRACKETS} opening brackets");
        return Err(de::Error::custom(cause));
    }
    // The parser would copy its prefix into every tag.
    if text.contains("%TAG ") || text.contains("%TAG\t") {
        return Err(de::Error::custom("the directive %TAG is not supported"));
    }
    let used = &Cell::default();
    Counter { used, depth: 0 }.deserialize(serde_yaml_ng::Deserializer::from_str(text))
}

#[derive(Clone, Copy)]
struct Counter<'a> {
    /// The values and the bytes of text so far.
    used: &'a Cell<(usize, usize)>,
    depth: usize,
}

impl Counter<'_> {
    /// Counts one value, and returns the counter for those inside it.
    fn count<E: de::Error>(self, text: &str) -> Result<Self, E> {
        let (values, bytes) = self.used.get();
        self.used.set((values + 1, bytes + text.len()));
        let excess = if values >= MAX_VALUES {
            format!("{MAX_VALUES} keys and values")
        } else if bytes + text.len() > MAX_BYTES {
            format!("{} MiB of text", MAX_BYTES >> 20)
        } else if self.depth >= MAX_DEPTH {
            format!("{MAX_DEPTH} levels")
        } else {
            let depth = self.depth + 1;
            return Ok(Counter { depth, ..self });
        };
        Err(E::custom(format!(
            "with its aliases expanded, the document has more than {excess}"
        )))
    }
}

impl<'de> DeserializeSeed<'de> for Counter<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

macro_rules! count_scalars {
    ($($visit:ident($($kind:ty)?)),*) => {$(
        fn $visit<E: de::Error>(self $(, _: $kind)?) -> Result<(), E> {
            self.count("").map(drop)
        }
    )*};
}

impl<'de> Visitor<'de> for Counter<'_> {
    type Value = ();

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("a value")
    }

    count_scalars! {
        visit_unit(), visit_none(), visit_bool(bool), visit_f64(f64),
        visit_i64(i64), visit_u64(u64), visit_i128(i128), visit_u128(u128)
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<(), E> {
        self.count(text).map(drop)
    }

    fn visit_seq<A: de::SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        let inner = self.count::<A::Error>("")?;
        while items.next_element_seed(inner)?.is_some() {}
        Ok(())
    }

    fn visit_map<A: de::MapAccess<'de>>(self, mut entries: A) -> Result<(), A::Error> {
        let inner = self.count::<A::Error>("")?;
        while entries.next_entry_seed(inner, inner)?.is_some() {}
        Ok(())
    }

    /// A value with a tag.
    fn visit_enum<A: de::EnumAccess<'de>>(self, tagged: A) -> Result<(), A::Error> {
        let (tag, value): (String, _) = tagged.variant()?;
        value.newtype_variant_seed(self.count::<A::Error>(&tag)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_way_to_blow_up_a_document_is_refused_with_its_limit() {
        let (long, aliases) = ("x".repeat(300_000), "*a, ".repeat(20_000));
        let laughs = (1..20).map(|n| format!("a{n}: &a{n} [*a{0}, *a{0}, *a{0}]\n", n - 1));
        let laughs = String::from_iter(laughs);
        for (text, limit) in [
            (format!("a: &a {long}\nb: [{aliases}]"), "1 MiB of text"),
            (format!("a: &a !{long} 1\nb: [{aliases}]"), "1 MiB of text"),
            (format!("a: &a [1, 2, 3]\nb: [{aliases}]"), "50000 keys"),
            (format!("a0: &a0 ~\n{laughs}"), "limit exceeded"),
            ("a: &a [*a]".to_owned(), "32 levels"),
            ("- ".repeat(100_000), "32 levels"),
            ("[".repeat(100_000), "1000 opening brackets"),
            (format!("%TAG ! {long}\n--- [!a 1]"), "%TAG"),
        ] {
            let error = check(&text).expect_err(limit).to_string();
            assert!(error.contains(limit), "{error:.300}");
        }
    }

    #[test]
    fn ordinary_documents_pass() {
        for text in [
            "",
            "a: &a {b: 1.5, c: [on, ~, true, -1]}\nd:\n  <<: *a\n  e: !t x",
        ] {
            check(text).expect(text);
        }
    }
}
