//! Tells a closure about an error of RocksDB before the database stops its writes.
//!
//! The crate `rocksdb` has no event listeners, so this one uses the C API. It is a crate of its
//! own, so that `meridian-raft` can forbid unsafe code.
#![allow(unsafe_code, reason = "the crate rocksdb has no event listeners")]

use std::ffi::{CStr, c_void};

use librocksdb_sys as ffi;
use rocksdb::{AsRawPtr as _, Options};

/// The values of RocksDB's `BackgroundErrorReason` for a flush and for the manifest, each with and
/// without a write-ahead log.
const FLUSH_REASONS: [u32; 4] = [0, 4, 5, 6];

/// Calls `listener` with the message of each failure to flush a memory table or to write the
/// manifest. Until the call returns, the database still takes writes, and its other flushes wait.
/// A panic in `listener` aborts the process.
pub fn on_failed_flush<L: Fn(&str) + Send + Sync + 'static>(options: &mut Options, listener: L) {
    let state = Box::into_raw(Box::new(listener)).cast();
    // SAFETY: RocksDB calls each of the functions without a check, so none is null. They get
    // `state` as an `L`, from any thread, until the last call, which is `free`. The options are
    // borrowed exclusively, and take over the new listener.
    unsafe {
        let listener = ffi::rocksdb_eventlistener_create(
            state,
            Some(free::<L>),
            Some(ignore_job),
            Some(ignore_job),
            Some(ignore_job),
            Some(ignore_job),
            Some(ignore),
            Some(ignore),
            Some(ignore_job),
            Some(notify::<L>),
            Some(ignore),
            Some(ignore),
        );
        ffi::rocksdb_options_add_eventlistener(options.as_raw_ptr(), listener);
    }
}

extern "C" fn ignore<T>(_: *mut c_void, _: *const T) {}

extern "C" fn ignore_job<T>(_: *mut c_void, _: *mut ffi::rocksdb_t, _: *const T) {}

unsafe extern "C" fn notify<L: Fn(&str)>(
    state: *mut c_void,
    reason: u32,
    status: *mut ffi::rocksdb_status_ptr_t,
) {
    if !FLUSH_REASONS.contains(&reason) {
        return;
    }
    let mut text = std::ptr::null_mut();
    // SAFETY: `status` is valid during this call, and `state` until `free`. RocksDB leaves `text`
    // null, or sets it to a C string that the caller must free.
    unsafe {
        ffi::rocksdb_status_ptr_get_error(status, &raw mut text);
        if !text.is_null() {
            (*state.cast::<L>())(&CStr::from_ptr(text).to_string_lossy());
            ffi::rocksdb_free(text.cast());
        }
    }
}

unsafe extern "C" fn free<L>(state: *mut c_void) {
    // SAFETY: `state` comes from `Box::into_raw`, and RocksDB does not use it again.
    drop(unsafe { Box::from_raw(state.cast::<L>()) });
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{TryRecvError, channel};

    use rocksdb::DB;

    use super::*;

    #[test]
    fn the_listener_gets_only_a_failed_flush_and_is_dropped_with_the_database() {
        let (sender, messages) = channel();
        let mut options = Options::default();
        options.create_if_missing(true);
        on_failed_flush(&mut options, move |message| {
            sender.send(message.to_owned()).unwrap();
        });
        let folder = tempfile::tempdir().unwrap();
        let db = DB::open(&options, folder.path().join("db")).unwrap();
        drop(options);
        let flush = || {
            let mut unlogged = rocksdb::WriteOptions::default();
            unlogged.disable_wal(true);
            db.put_opt("key", "value", &unlogged).unwrap();
            db.flush()
        };
        flush().unwrap();
        assert_eq!(messages.try_recv(), Err(TryRecvError::Empty));
        std::fs::rename(folder.path().join("db"), folder.path().join("moved")).unwrap();
        let error = flush().unwrap_err();
        assert_eq!(messages.try_recv(), Ok(error.into_string()));
        drop(db);
        assert_eq!(messages.iter().count(), 0);
    }
}
