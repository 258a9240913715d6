//! Client histories in the format that Elle and Knossos read. Each operation has an invocation
//! event and a completion event, timed on the harness clock.

pub mod edn;
mod event;
mod folder;
mod operation;
mod recorder;

pub use edn::Edn;
pub use event::{Event, Kind, Process};
pub use folder::Folder;
pub use operation::{Operation, operations};
pub use recorder::Recorder;
