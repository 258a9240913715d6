//! Derives sample values from a type's `Deserialize` implementation, so no field or variant can be forgotten.
//!
//! The samples cover every enum variant twice: with all fields populated, and with all optional parts empty.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};
use serde::de::value::{Error, StrDeserializer};
use serde::de::{self, DeserializeOwned, DeserializeSeed, Visitor};

/// Tried in order until the type accepts one. A new validated string type may need another entry.
const STRINGS: &[&str] = &[
    "a",
    "00000000-0000-4000-8000-000000000001",
    "daily 02:00",
    "db1,db2:5432 slot=site",
    "127.0.0.1",
    "127.0.0.1:8009",
    "127.0.0.0/8",
    "on port=7432 vip=10.0.0.9 name=db primary_vip=10.0.0.8 primary_name=rw read_vip=10.0.0.7 read_name=ro pool_size=5 wait=9s pool_mode=session transaction_role=web",
];

type Names = &'static [&'static str];

/// Sample values of one type.
pub struct Samples<T> {
    /// The values, fully populated ones first.
    pub values: Vec<T>,
    /// The variants of each enum, by its path of field and variant names.
    pub enums: BTreeMap<String, Names>,
}

/// Generates the samples of `T`.
pub fn of<T: DeserializeOwned>() -> Result<Samples<T>> {
    let mut samples = Samples {
        values: Vec::new(),
        enums: BTreeMap::new(),
    };
    for is_full in [true, false] {
        let mut sampler = Sampler {
            is_full,
            ..Sampler::default()
        };
        let mut covered = BTreeSet::new();
        let mut is_first = true;
        while is_first
            || sampler
                .enums
                .values()
                .any(|(variants, visits)| *visits < variants.len())
        {
            let value = sampler.next_value()?;
            if is_first || !sampler.chosen.is_subset(&covered) {
                samples.values.push(value);
            }
            covered.append(&mut sampler.chosen);
            is_first = false;
        }
        samples.enums.extend(
            sampler
                .enums
                .into_iter()
                .map(|(path, (variants, _))| (path, variants)),
        );
    }
    Ok(samples)
}

#[derive(Default)]
struct Sampler {
    is_full: bool,
    path: Vec<&'static str>,
    /// Variants and number of visits, by path. Each visit takes the next variant.
    enums: BTreeMap<String, (Names, usize)>,
    /// The variants in the current value, each with the enum it belongs to.
    chosen: BTreeSet<(Names, &'static str)>,
    /// Index into `STRINGS`, by path.
    strings: BTreeMap<Vec<&'static str>, usize>,
    last_string: Vec<&'static str>,
}

impl Sampler {
    fn next_value<T: DeserializeOwned>(&mut self) -> Result<T> {
        let enums = self.enums.clone();
        loop {
            self.path.clear();
            self.chosen.clear();
            let error = match T::deserialize(&mut *self) {
                Ok(value) => return Ok(value),
                Err(error) => error,
            };
            // Only strings are validated, so the last one caused the error.
            let choice = self.strings.entry(self.last_string.clone()).or_default();
            *choice += 1;
            ensure!(
                *choice < STRINGS.len(),
                "no sample for {:?}: {error}",
                self.last_string
            );
            self.enums.clone_from(&enums);
        }
    }

    fn within<T>(&mut self, name: &'static str, visit: impl FnOnce(&mut Self) -> T) -> T {
        self.path.push(name);
        let value = visit(self);
        self.path.pop();
        value
    }

    fn collection(&mut self) -> Elements<'_> {
        let names: Names = if self.is_full { &["*"] } else { &[] };
        Elements(self, names.iter())
    }
}

macro_rules! numbers {
    ($($method:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            visitor.visit_u8(self.is_full.into())
        }
    )*};
}

impl<'de> de::Deserializer<'de> for &mut Sampler {
    type Error = Error;

    serde::forward_to_deserialize_any!(char str string bytes byte_buf unit unit_struct tuple_struct identifier ignored_any);
    numbers!(deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 deserialize_f32);
    numbers!(deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_f64);

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.last_string.clone_from(&self.path);
        visitor.visit_str(STRINGS[self.strings.get(&self.path).copied().unwrap_or(0)])
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_bool(self.is_full)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        // Ends recursive types after two levels.
        let depth = self
            .path
            .iter()
            .filter(|name| Some(*name) == self.path.last());
        if self.is_full && depth.count() <= 2 {
            visitor.visit_some(self)
        } else {
            visitor.visit_none()
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(self.collection())
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_map(self.collection())
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(Elements(self, ["0", "1", "2", "3"].iter()))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &str,
        fields: Names,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_seq(Elements(self, fields.iter()))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &str,
        variants: Names,
        visitor: V,
    ) -> Result<V::Value, Error> {
        let (_, visits) = self
            .enums
            .entry(self.path.join("."))
            .or_insert((variants, 0));
        let variant = variants[*visits % variants.len()];
        *visits += 1;
        self.chosen.insert((variants, variant));
        self.within(variant, |sampler| visitor.visit_enum(sampler))
    }
}

impl<'de> de::EnumAccess<'de> for &mut Sampler {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self), Error> {
        let variant = self
            .path
            .last()
            .expect("deserialize_enum pushed the variant");
        Ok((seed.deserialize(StrDeserializer::new(variant))?, self))
    }
}

impl<'de> de::VariantAccess<'de> for &mut Sampler {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value, Error> {
        de::Deserializer::deserialize_tuple(self, length, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, fields: Names, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(Elements(self, fields.iter()))
    }
}

/// Yields one element for each name.
struct Elements<'a>(&'a mut Sampler, std::slice::Iter<'static, &'static str>);

impl<'de> de::SeqAccess<'de> for Elements<'_> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        let Some(name) = self.1.next() else {
            return Ok(None);
        };
        self.0
            .within(name, |sampler| seed.deserialize(sampler))
            .map(Some)
    }
}

impl<'de> de::MapAccess<'de> for Elements<'_> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        de::SeqAccess::next_element_seed(self, seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        self.0.within("value", |sampler| seed.deserialize(sampler))
    }
}
