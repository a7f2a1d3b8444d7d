//! Macros that accept the attributes of utoipa, and write no code. The crate `meridian-openapi`
//! explains why.

use proc_macro::TokenStream;

/// Marks a type that the OpenAPI document describes.
#[proc_macro_derive(ToSchema, attributes(schema))]
pub fn to_schema(_: TokenStream) -> TokenStream {
    TokenStream::new()
}

/// Marks a type whose fields describe parameters.
#[proc_macro_derive(IntoParams, attributes(into_params, param))]
pub fn into_params(_: TokenStream) -> TokenStream {
    TokenStream::new()
}

/// Marks a handler that the OpenAPI document describes.
#[proc_macro_attribute]
pub fn path(_: TokenStream, handler: TokenStream) -> TokenStream {
    handler
}
