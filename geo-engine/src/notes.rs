//! The *notes* of a device: a value of the engine's caller that is stored with the device's state.
//!
//! The caller changes them with each fix. So they stay decoded until the state is saved.

use std::any::Any;
use std::borrow::Cow;
use std::fmt::Debug;

use meridian_prefetch::prefetch;

/// The room for the bytes grows in these steps.
const STEP_BYTES: usize = 128;
/// Bytes that have become fewer keep their room up to this size.
const REUSED_BYTES_MAX: usize = 1024;

/// The notes of a device in the form in which the caller changes them.
pub trait DecodedNotes: Any + Debug + Send + Sync {
    /// Reads the result of [`DecodedNotes::to_bytes`]. A new device has no bytes.
    fn from_bytes(bytes: &[u8]) -> Self
    where
        Self: Sized;

    /// The stored form. It must lose nothing, because replicas encode at different times.
    fn to_bytes(&self) -> Vec<u8>;

    /// Prefetches the values behind the pointers in this one.
    fn prefetch_parts(&self);
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct DeviceNotes {
    /// Outdated while there are `decoded` notes.
    bytes: Vec<u8>,
    decoded: Option<Box<dyn DecodedNotes>>,
}

impl DeviceNotes {
    pub(crate) fn of(bytes: Vec<u8>) -> Self {
        let decoded = None;
        DeviceNotes { bytes, decoded }
    }

    pub(crate) fn bytes(&self) -> Cow<'_, [u8]> {
        match &self.decoded {
            Some(decoded) => decoded.to_bytes().into(),
            None => Cow::Borrowed(&self.bytes),
        }
    }

    /// # Panics
    /// If the notes are decoded as another type.
    pub(crate) fn decoded<T: DecodedNotes>(&mut self) -> &mut T {
        let decode = || Box::new(T::from_bytes(&self.bytes)) as Box<dyn DecodedNotes>;
        let decoded: &mut dyn Any = &mut **self.decoded.get_or_insert_with(decode);
        decoded.downcast_mut().expect("all notes have one type")
    }

    /// Frees the decoded form, which takes more memory.
    pub(crate) fn encode(&mut self) {
        let Some(decoded) = self.decoded.take() else {
            return;
        };
        let bytes = decoded.to_bytes();
        // The allocator would hand the freed memory, which has left the processor's cache, to the
        // next short-lived value.
        if !(bytes.len()..=REUSED_BYTES_MAX).contains(&self.bytes.capacity()) {
            self.bytes = Vec::with_capacity(bytes.len().next_multiple_of(STEP_BYTES));
        }
        self.bytes.clone_from(&bytes);
    }

    pub(crate) fn prefetch(&self) {
        match &self.decoded {
            Some(decoded) => prefetch(&**decoded),
            None => prefetch(&*self.bytes),
        }
    }

    /// Comes some time after [`DeviceNotes::prefetch`].
    pub(crate) fn prefetch_parts(&self) {
        if let Some(decoded) = &self.decoded {
            decoded.prefetch_parts();
        }
    }
}

impl Clone for DeviceNotes {
    fn clone(&self) -> Self {
        DeviceNotes::of(self.bytes().into_owned())
    }
}

impl PartialEq for DeviceNotes {
    fn eq(&self, other: &Self) -> bool {
        self.bytes() == other.bytes()
    }
}
