//! How many of the API's connections and streaming responses one user or one address may hold, so that none can starve the others.

pub mod connections;
pub mod streams;
