//! Kubernetes' value types, shared by the API rules (`skein-kube`) and the typed objects (`skein-model`). No IO, and no
//! knowledge of whole objects.

pub mod allocation;
pub mod compose;
pub mod copies;
pub mod devices;
pub mod dns;
pub mod engine;
pub mod extension;
pub mod image;
pub mod json;
pub mod kind;
pub mod lineage;
pub mod quantity;
pub mod rank;
pub mod schedule;
pub mod selector;
pub mod shares;
pub mod start_after;
pub mod storage;
pub mod time;
pub mod url;
pub mod volumes;
