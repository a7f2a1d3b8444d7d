//! Pointers from the default shard of a client to the shard of its session.

use super::*;

fn restart(shard: &mut Shard) {
    shard.state = ShardState::restore("s", FenceCatalog::default(), &shard.store);
}

fn point(default: &mut Shard, home: &str) -> Option<log::HomePointer> {
    default.apply(Body::PointToHome(log::HomePointer {
        client_id: "c".into(),
        home: home.into(),
        epoch: 0,
    }));
    restart(default);
    default.state.home_pointer("c").cloned()
}

fn by(pointer: &log::HomePointer) -> log::OpenSession {
    log::OpenSession {
        pointer_epoch: Some(pointer.epoch),
        ..session(60)
    }
}

fn is_returned(shard: &mut Shard, open: log::OpenSession) -> bool {
    matches!(shard.apply(Body::OpenSession(open)), Reply::Moved(_))
}

#[test]
fn a_client_has_a_session_or_a_pointer_and_the_first_pointer_counts() {
    let mut default = Shard::new();
    let first = default.open(session(60));
    assert_eq!(point(&mut default, "hel"), None);
    default.close(&first, false, 0);
    let pointer = point(&mut default, "hel").unwrap();
    assert!(is_returned(&mut default, session(60)));
    assert_eq!(point(&mut default, "osl").unwrap().home, "hel");
    assert!(Shard::new().open(by(&pointer)).epoch.succeeds(first.epoch));
}

#[test]
fn a_revoked_pointer_resumes_a_session_but_begins_none() {
    let (pointer, mut home) = (point(&mut Shard::new(), "hel").unwrap(), Shard::new());
    home.open(by(&pointer));
    let upto_epoch = pointer.epoch;
    home.apply(Body::RevokePointers(log::RevokePointers { upto_epoch }));
    restart(&mut home);
    let resumed = home.open(by(&pointer));
    assert!(resumed.present);
    home.close(&resumed, false, 0);
    assert!(is_returned(&mut home, by(&pointer)));
}

#[test]
fn a_renewed_pointer_survives_a_late_deletion_and_epochs_rise_after_its_own() {
    let mut default = Shard::new();
    let [old, renewed] = ["hel"; 2].map(|home| point(&mut default, home).unwrap());
    let epochs_above = renewed.epoch + 100;
    for (pointer, stays) in [(old, true), (renewed, false)] {
        let pointers = vec![pointer];
        default.apply(Body::DeletePointers(log::DeletePointers {
            pointers,
            epochs_above,
        }));
        restart(&mut default);
        assert_eq!(default.state.home_pointer("c").is_some(), stays);
    }
    assert!(default.open(session(60)).epoch.0 > epochs_above);
}
