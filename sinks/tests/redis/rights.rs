//! Credentials, and the rights of the sink's user.

use meridian_sinks::redis::RedisSink;
use meridian_sinks::{Sink as _, SinkError};

use super::server::Redis;
use super::{RIGHTS, blocked, options, sink, write};
use crate::support::records;

/// Options of `redis-cli` for the user with all rights.
const AS_ADMIN: &[&str] = &["--user", "admin", "--pass", "hunter2", "--no-auth-warning"];

#[tokio::test]
async fn wrong_redis_credentials_and_missing_rights_are_reported() {
    let mut redis = Redis::prepare(&["--aclfile", "DIR/users.acl"]);
    let users = format!(
        "user meridian on >hunter2-hunter2 -@all {RIGHTS}\nuser default off\nuser admin on >hunter2 ~* +@all\n"
    );
    std::fs::write(redis.folder().join("users.acl"), users).unwrap();
    redis.run();
    let folder = tempfile::tempdir().unwrap();
    let password = folder.path().join("password");
    let with = |content: &str, prefix: &str| {
        std::fs::write(&password, content).unwrap();
        let mut options = options(&redis);
        options.prefix = prefix.into();
        options.user(Some("meridian".into()), Some(password.clone()));
        assert!(!format!("{options:?}").contains("hunter2"));
        RedisSink::new(options)
    };
    let mut fine = with("hunter2-hunter2\n", "meridian:");
    fine.open(&[]).await.unwrap();
    write(&mut fine, &records("s", 0, 9), 9).await;
    let message = with("hunter2-hunter2", "meridian:").test().await.unwrap();
    assert!(message.contains("cursors of 1 shards"), "{message}");
    let change = |right: &str| redis.ask_as(AS_ADMIN, &["acl", "setuser", "meridian", right]);
    for right in ["geoadd", "hmget", "evalsha"] {
        change(&format!("-{right}"));
        let refused = with("hunter2-hunter2", "meridian:").test().await;
        assert!(
            matches!(&refused, Err(SinkError::Blocked(error)) if error.contains("rights")),
            "{right}: {refused:?}"
        );
        let left = redis.ask_as(AS_ADMIN, &["exists", "meridian:sink-test"]);
        assert_eq!(left, ["0"], "{right}");
        change(&format!("+{right}"));
    }
    let error = blocked(&mut sink(&redis)).await;
    assert!(error.contains("password_file"), "{error}");
    let error = blocked(&mut with("hunter2", "meridian:")).await;
    assert!(
        error.contains("password_file") && !error.contains("hunter2"),
        "{error}"
    );
    let error = blocked(&mut with("hunter2-hunter2", "other:")).await;
    assert!(error.contains("rights"), "{error}");
}

#[tokio::test]
async fn a_server_with_too_many_clients_is_asked_again_and_no_password_is_blamed() {
    let mut redis = Redis::prepare(&[]);
    redis.run();
    let mut first = sink(&redis);
    first.open(&[]).await.unwrap();
    redis.ask_as(&[], &["config", "set", "maxclients", "1"]);
    let folder = tempfile::tempdir().unwrap();
    let password = folder.path().join("password");
    std::fs::write(&password, "hunter2").unwrap();
    for password in [None, Some(password)] {
        let mut options = options(&redis);
        options.user(None, password);
        // The reset of the socket may overtake the server's text.
        let refused = RedisSink::new(options).open(&[]).await;
        assert!(matches!(refused, Err(SinkError::Retry(_))), "{refused:?}");
    }
}
