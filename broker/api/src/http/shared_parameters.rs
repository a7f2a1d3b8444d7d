//! Descriptions of the parameters that several routes have.
#![allow(
    dead_code,
    reason = "handlers read the values from `Parameters` and the headers"
)]

use utoipa::IntoParams;
#[cfg(test)]
use utoipa::openapi::path::{Parameter, ParameterBuilder, ParameterIn};
#[cfg(test)]
use utoipa::openapi::{ObjectBuilder, Required, Type};

#[cfg(test)]
use crate::http::answer::one_of;
#[cfg(test)]
use crate::http::request::LIMIT_MAX;

/// `limit` with its default. The default 0 stands for all results.
pub(crate) struct LimitParameter<const DEFAULT: usize>;

#[cfg(test)]
impl<const DEFAULT: usize> IntoParams for LimitParameter<DEFAULT> {
    fn into_params(_: impl Fn() -> Option<ParameterIn>) -> Vec<Parameter> {
        let number = ObjectBuilder::new().schema_type(Type::Integer);
        let number = number.minimum(Some(1)).maximum(Some(LIMIT_MAX));
        let number = number.default((DEFAULT > 0).then(|| DEFAULT.into()));
        let description = match DEFAULT {
            0 => "Maximum number of results in one answer; without it, all.",
            _ => "Maximum number of results in one answer.",
        };
        vec![query("limit", description, number)]
    }
}

/// `limit` with its default, and `cursor`.
pub(crate) struct Paging<const DEFAULT: usize>;

#[cfg(test)]
impl<const DEFAULT: usize> IntoParams for Paging<DEFAULT> {
    fn into_params(place: impl Fn() -> Option<ParameterIn>) -> Vec<Parameter> {
        let mut parameters = LimitParameter::<DEFAULT>::into_params(place);
        let description = "`meta.cursor` of the previous answer; without it, the first page.";
        let text = ObjectBuilder::new().schema_type(Type::String);
        parameters.push(query("cursor", description, text));
        parameters
    }
}

/// `order` of events.
pub(crate) struct OrderParameter;

#[cfg(test)]
impl IntoParams for OrderParameter {
    fn into_params(_: impl Fn() -> Option<ParameterIn>) -> Vec<Parameter> {
        let description = "`oldest`: oldest first, for programs that follow the events with \
                           `meta.next`. `newest`: newest first.";
        let orders = one_of(&["oldest", "newest"]).default(Some("oldest".into()));
        vec![query("order", description, orders)]
    }
}

#[cfg(test)]
fn query(name: &str, description: &str, schema: ObjectBuilder) -> Parameter {
    let parameter = ParameterBuilder::new().name(name).schema(Some(schema));
    let parameter = parameter
        .parameter_in(ParameterIn::Query)
        .required(Required::False);
    parameter.description(Some(description)).build()
}

#[derive(IntoParams)]
#[into_params(parameter_in = Path)]
pub(crate) struct DeviceInPath {
    /// Id of the device.
    device: String,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct RegionOfDevice {
    /// Region of the device; required if devices of different regions have the same id
    /// (`geo.device_scope`).
    region: Option<String>,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct FenceFileParameters {
    /// Property that has the id of each fence, for files without ids.
    id_property: Option<String>,
    /// Change nothing, and return the devices that would enter or leave a fence.
    dry_run: Option<bool>,
    /// With `dry_run`: also return the alerts that the fences would have given since this time, or
    /// in this last duration, such as `7d`.
    since: Option<String>,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Header)]
pub(crate) struct IfMatch {
    /// The `ETag` of an earlier answer. The request has no effect, and the answer is 412, if
    /// another client has changed the object since. `*`: only if the object exists.
    #[param(rename = "If-Match", nullable = false)]
    tag: Option<String>,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Header)]
pub(crate) struct IfChanged {
    /// The `ETag` of an earlier answer. The answer is 304, without a body, if nothing has changed
    /// since.
    #[param(rename = "If-None-Match", nullable = false)]
    tag: Option<String>,
}
