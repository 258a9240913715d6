//! The types of setting values, and how each is parsed and displayed.

use std::fmt;
use std::time::Duration;

use serde::Serialize;

use crate::base::durability::Mode;
use crate::base::lease::Preset;
use crate::base::recurrence::InvalidSchedule;
use crate::base::remote_primary::{InvalidRemotePrimary, RemotePrimary};
use crate::base::{InvalidKeyword, Recurrence, units};
use crate::features::backups::state::repository::{
    Destination, InvalidRepository, Store, recipient,
};
use crate::features::backups::state::run::VerifyLevel;
use crate::features::drills::state::DrillFault;
use crate::features::endpoint::state::setting::{Endpoint, InvalidEndpoint};
use crate::features::scrubs::state::CorruptionPolicy;

/// The value of a setting. It displays as `settings set` accepts it, and serializes as a number,
/// boolean, string or null.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub enum Value {
    /// A number without a unit.
    Count(u64),
    /// A duration.
    Milliseconds(u64),
    /// A size.
    Bytes(u64),
    /// A switch.
    Boolean(bool),
    /// Any other value.
    Text(String),
    /// A disabled schedule or objective.
    Off,
    /// No value.
    Unset,
}

impl Value {
    pub(crate) fn number(&self) -> Option<u64> {
        match self {
            Value::Count(number) | Value::Milliseconds(number) | Value::Bytes(number) => {
                Some(*number)
            }
            Value::Boolean(_) | Value::Text(_) | Value::Off | Value::Unset => None,
        }
    }
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Value::Count(count) => write!(f, "{count}"),
            Value::Milliseconds(ms) => {
                f.write_str(&units::show_duration(Duration::from_millis(*ms)))
            }
            Value::Bytes(bytes) => f.write_str(&units::show_bytes(*bytes)),
            Value::Boolean(flag) => write!(f, "{flag}"),
            Value::Text(text) => f.write_str(text),
            Value::Off => f.write_str("off"),
            Value::Unset => Ok(()),
        }
    }
}

/// Text that is not of the type of its setting.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidValue {
    /// Not an integer.
    #[error("invalid number `{0}` (expected a non-negative integer)")]
    Count(String),
    /// A required boolean is empty.
    #[error("requires a value (true or false)")]
    EmptyBoolean,
    /// Not a boolean.
    #[error("invalid value `{0}` (expected true or false, or empty to remove the setting)")]
    Boolean(String),
    /// Not one of the accepted words.
    #[error(transparent)]
    Keyword(#[from] InvalidKeyword),
    /// Not a duration or size.
    #[error(transparent)]
    Quantity(#[from] units::InvalidQuantity),
    /// Not a schedule.
    #[error(transparent)]
    Schedule(#[from] InvalidSchedule),
    /// Not the address of a remote primary.
    #[error(transparent)]
    RemotePrimary(#[from] InvalidRemotePrimary),
    /// Not a repository or a recipient.
    #[error(transparent)]
    Repository(#[from] InvalidRepository),
    /// Not the options of an endpoint.
    #[error(transparent)]
    Endpoint(#[from] InvalidEndpoint),
}

/// A type of setting that is stored as `T`.
pub(super) struct Type<T> {
    /// The name shown in the documentation.
    pub(crate) name: &'static str,
    /// Appended to the key in JSON and YAML output, to name the unit.
    pub(super) suffix: &'static str,
    pub(crate) parse: fn(&str) -> Result<T, InvalidValue>,
    pub(crate) value: fn(&T) -> Value,
}

pub(super) const COUNT: Type<u32> = Type {
    name: "integer",
    suffix: "",
    parse: |text| {
        text.parse()
            .map_err(|_| InvalidValue::Count(text.to_owned()))
    },
    value: |count| Value::Count(u64::from(*count)),
};

pub(super) const BOOLEAN: Type<bool> = Type {
    name: "boolean",
    suffix: "",
    parse: |text| match units::boolean(text) {
        Some(flag) => Ok(flag),
        None if text.is_empty() => Err(InvalidValue::EmptyBoolean),
        None => Err(InvalidValue::Boolean(text.to_owned())),
    },
    value: |flag| Value::Boolean(*flag),
};

pub(super) const DURATION: Type<u64> = Type {
    name: "duration",
    suffix: "_ms",
    parse: milliseconds,
    value: |ms| Value::Milliseconds(*ms),
};

pub(super) const OBJECTIVE: Type<Option<u64>> = Type {
    name: "duration or `off`",
    suffix: "_ms",
    parse: |text| match text {
        "off" => Ok(None),
        _ => milliseconds(text).map(Some),
    },
    value: |ms| ms.map_or(Value::Off, Value::Milliseconds),
};

pub(super) const SIZE: Type<u64> = Type {
    name: "size",
    suffix: "_bytes",
    // Patroni takes a plain number of bytes.
    parse: |text| Ok(text.parse::<u64>().or_else(|_| units::bytes(text))?),
    value: |bytes| Value::Bytes(*bytes),
};

pub(super) const RATE: Type<u64> = Type {
    name: "size per second",
    suffix: "_bytes_per_second",
    parse: |text| Ok(units::bytes(text.trim_end_matches("/s"))?),
    value: |bytes| Value::Bytes(*bytes),
};

pub(super) const SCHEDULE: Type<Recurrence> = Type {
    name: "schedule",
    suffix: "",
    parse: |text| Ok(text.parse()?),
    value: |schedule| {
        if schedule.is_off() {
            Value::Off
        } else {
            Value::Text(schedule.to_string())
        }
    },
};

pub(super) const REMOTE_PRIMARY: Type<Option<RemotePrimary>> = Type {
    name: "`HOST[,HOST...]:PORT [slot=NAME]`",
    suffix: "",
    parse: |text| Ok(Some(text.parse()?)),
    value: |remote| match remote {
        Some(remote) => Value::Text(remote.to_string()),
        None => Value::Unset,
    },
};

pub(super) const ENDPOINT: Type<Option<Endpoint>> = Type {
    name: "`on [OPTION=VALUE...]` or `off`",
    suffix: "",
    parse: |text| match units::boolean(text) {
        Some(false) => Ok(None),
        Some(true) | None => Ok(Some(text.parse()?)),
    },
    value: |endpoint| {
        endpoint
            .as_ref()
            .map_or(Value::Off, |it| Value::Text(it.to_string()))
    },
};

pub(super) const MODE: Type<Mode> = Type {
    name: "`sync`, `strict` or `async`",
    suffix: "",
    parse: |text| Ok(text.parse()?),
    value: |mode| Value::Text(mode.as_str().to_owned()),
};

pub(super) const PRESET: Type<Preset> = Type {
    name: "`fast`, `lan` or `wan`",
    suffix: "",
    parse: |text| Ok(text.parse()?),
    value: |preset| Value::Text(preset.as_str().to_owned()),
};

pub(super) const VERIFY_LEVEL: Type<VerifyLevel> = Type {
    name: "`files`, `archive`, `start` or `replay`",
    suffix: "",
    parse: |text| Ok(text.parse()?),
    value: |level| Value::Text(level.as_str().to_owned()),
};

pub(super) const CORRUPTION_POLICY: Type<CorruptionPolicy> = Type {
    name: "`alert` or `repair`",
    suffix: "",
    parse: |text| Ok(text.parse()?),
    value: |policy| Value::Text(policy.to_string()),
};

pub(super) const DRILL_FAULT: Type<DrillFault> = Type {
    name: "`kill-postgres`, `stop-renewals` or `drop-replication`",
    suffix: "",
    parse: |text| Ok(text.parse()?),
    value: |fault| Value::Text(fault.as_str().to_owned()),
};

pub(super) const DESTINATION: Type<Destination> = Type {
    name: "`LOCATION [OPTION=VALUE...] [host_role]` or `off`",
    suffix: "",
    parse: |text| match text {
        "off" => Ok(Destination::Off),
        _ => Ok(Destination::Store(text.parse()?)),
    },
    value: |destination| match destination {
        Destination::Unset => Value::Unset,
        // `Value::Off` would be null in JSON, which reads back as unset.
        Destination::Off => Value::Text("off".to_owned()),
        Destination::Store(store) => Value::Text(store.to_string()),
    },
};

pub(super) const STORES: Type<Vec<Store>> = Type {
    name: "comma-separated repositories",
    suffix: "",
    parse: |text| text.split(',').map(|item| Ok(item.parse()?)).collect(),
    value: |stores| list(stores),
};

pub(super) const RECIPIENTS: Type<Vec<String>> = Type {
    name: "comma-separated public keys",
    suffix: "",
    parse: |text| text.split(',').map(|item| Ok(recipient(item)?)).collect(),
    value: |keys| list(keys),
};

fn list(items: &[impl ToString]) -> Value {
    if items.is_empty() {
        return Value::Unset;
    }
    let items: Vec<String> = items.iter().map(ToString::to_string).collect();
    Value::Text(items.join(","))
}

fn milliseconds(text: &str) -> Result<u64, InvalidValue> {
    let time = units::duration(text)?;
    Ok(u64::try_from(time.as_millis()).unwrap_or(u64::MAX))
}
