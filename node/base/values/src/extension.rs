//! Names that the API and the projection share about webhooks and APIServices.

/// The annotation of a webhook configuration or an APIService that is acted on. Its value is `true`.
pub const ACTIVE_ANNOTATION: &str = "skein.dev/active";
/// The user in the certificate that the API shows to the server of an APIService.
pub const FRONT_PROXY_USER: &str = "system:front-proxy";
