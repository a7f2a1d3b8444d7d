//! Finds the device that a request names, among those that its scope covers.

use meridian_auth::Scope;
use meridian_base::operation_error::{OperationError, OperationErrorKind};
use meridian_geo_engine::DeviceView;
use meridian_node::node::Node;
use meridian_queries::device_keys::{DeviceKeyError, KeySearch};
use meridian_queries::device_states::DeviceStates;
use meridian_queries::questions::QueryFailure;

/// A device as a request names it.
#[derive(Debug, Clone, Copy)]
pub struct NamedDevice<'a> {
    pub name: &'a str,
    /// Required if devices of several regions have the name.
    pub region: Option<&'a str>,
}

/// A device whose last position is in a region of the scope.
pub(crate) struct CoveredDevice {
    pub(crate) key: String,
    pub(crate) view: DeviceView,
}

/// Why the device was not found.
#[derive(Debug, thiserror::Error)]
pub enum NamedDeviceError {
    #[error(transparent)]
    Key(#[from] DeviceKeyError),
    #[error(transparent)]
    Query(#[from] QueryFailure),
}

impl OperationError for NamedDeviceError {
    fn kind(&self) -> OperationErrorKind {
        match self {
            Self::Key(error) => error.kind(),
            Self::Query(error) => error.kind(),
        }
    }

    fn field(&self) -> Option<&str> {
        match self {
            Self::Key(error) => error.field(),
            Self::Query(_) => None,
        }
    }
}

impl NamedDevice<'_> {
    pub(crate) async fn find(
        self,
        node: &Node,
        scope: &Scope,
    ) -> Result<CoveredDevice, NamedDeviceError> {
        let search = KeySearch::new(node, scope, self.region).await?;
        let possible = match search.by_name_alone(self.name) {
            Some(key) => vec![key?],
            None => search.possible(self.name),
        };
        let states = DeviceStates::read(node, scope, &possible).await?;
        let key = search.key(self.name, &states)?;
        let view = states.view(&key);
        let view = view.ok_or_else(|| DeviceKeyError::Unknown(self.name.to_owned()))?;
        Ok(CoveredDevice { key, view })
    }
}
