//! Kubernetes' value types, shared by the API rules (`skein-kube`) and the controllers (`skein-core`). No IO, and no
//! knowledge of whole objects.

pub mod copies;
pub mod json;
pub mod kind;
pub mod quantity;
pub mod selector;
pub mod time;
