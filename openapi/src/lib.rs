//! The crate that the other crates know as `utoipa`.
//!
//! The program contains the finished OpenAPI document, which a test of `broker/api` writes and
//! compares. Only that test needs the descriptions in the code, and enables the feature `describe`.
//! So the build of the program compiles neither utoipa nor the code that its macros write.

#[cfg(not(feature = "describe"))]
pub use meridian_openapi_markers::ToSchema;
// A feature cannot take a dependency away, and Cargo warns of an unused one.
#[cfg(feature = "describe")]
use meridian_openapi_markers as _;
#[cfg(feature = "describe")]
pub use utoipa::*;
