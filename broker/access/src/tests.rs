use meridian_mqtt::text::Text;
use meridian_mqtt::topic::{TopicFilter, TopicName};

use super::*;

fn rights(rules: &str, id: &str, user: Option<&str>) -> Rights {
    let client = RuleClient {
        id,
        user,
        region: Some("us-east"),
        own: None,
    };
    let (rules, client) = (
        AccessRules::parse(rules).unwrap(),
        NamedClient::new(client, None),
    );
    let granted = SharedFilters::default().grant(client, rules.about_topics().iter(), &[], &[]);
    Rights::granted(granted, None)
}
fn publishes(rights: &Rights, topic: &str) -> bool {
    rights.may_publish(&TopicName::new(Text::try_from(topic).unwrap()).unwrap())
}
fn subscribes(rights: &Rights, filter: &str) -> bool {
    rights.may_subscribe(&TopicFilter::new(Text::try_from(filter).unwrap()).unwrap())
}

const FLEET: &str = r##"
[[rule]]
clients = ["truck-*"]
publish = ["gps/${region}/%c/position"]
subscribe = ["cmd/${region}/${clientid}/#"]
[[rule]]
users = ["ops"]
publish = ["cmd/#"]
subscribe = ["#", "$SYS/#"]
[[rule]]
effect = "deny"
users = ["ops"]
publish = ["cmd/+/+/unlock"]
"##;

#[test]
fn a_client_gets_what_its_rule_names_and_nothing_else() {
    let truck = rights(FLEET, "truck-7", None);
    assert!(publishes(&truck, "gps/us-east/truck-7/position"));
    for other in [
        "gps/us-east/truck-8/position",
        "gps/us-west/truck-7/position",
        "x",
        "cmd/us-east/truck-7/x",
    ] {
        assert!(!publishes(&truck, other), "{other}");
    }
    assert!(
        subscribes(&truck, "cmd/us-east/truck-7/#")
            && subscribes(&truck, "cmd/us-east/truck-7/a/+")
    );
    assert!(!subscribes(&truck, "cmd/us-east/+/#") && !subscribes(&truck, "#"));
    let nobody = rights(FLEET, "bus-7", None);
    assert!(!publishes(&nobody, "gps/us-east/bus-7/position") && !subscribes(&nobody, "a"));
}

#[test]
fn a_deny_rule_overrides_all_allow_rules() {
    let ops = rights(FLEET, "x", Some("ops"));
    assert!(publishes(&ops, "cmd/us-east/truck-7/horn"));
    assert!(!publishes(&ops, "cmd/us-east/truck-7/unlock"));
    let reader = rights(
        "[[rule]]\nsubscribe = [\"a/#\"]\n[[rule]]\neffect = \"deny\"\nsubscribe = [\"a/+/secret\"]",
        "x",
        None,
    );
    assert!(subscribes(&reader, "a/b/c"));
    assert!(!subscribes(&reader, "a/#"), "part of it is forbidden");
    assert!(!subscribes(&reader, "a/b/secret"));
}

/// Attack S22.
#[test]
fn a_wildcard_is_granted_only_if_wholly_covered_and_a_share_is_judged_by_its_inner_filter() {
    let reader = rights("[[rule]]\nsubscribe = [\"open/+\", \"b/#\"]", "x", None);
    assert!(
        subscribes(&reader, "open/+")
            && subscribes(&reader, "open/a")
            && subscribes(&reader, "b/+/c")
    );
    for wide in [
        "open/#",
        "+/a",
        "+/#",
        "#",
        "open/a/b",
        "$SYS/#",
        "$share/open/secret/#",
        "$share/g/#",
    ] {
        assert!(!subscribes(&reader, wide), "{wide}");
    }
    assert!(subscribes(&reader, "$share/g/open/a"));
    assert!(!subscribes(
        &rights("[[rule]]\nsubscribe = [\"#\"]", "x", None),
        "$SYS/#"
    ));
}

/// Attack S23.
#[test]
fn an_id_that_could_mean_more_than_itself_fills_no_pattern() {
    let rules = "[[rule]]\npublish = [\"dev/%c/#\"]\nsubscribe = [\"dev/%c/#\", \"user/%u/#\"]";
    for id in ["#", "+", "a/b", "a#", "$SYS", ""] {
        let strange = rights(rules, id, Some(id));
        assert!(
            !publishes(&strange, "dev/victim/x")
                && !publishes(&strange, &format!("dev/{}/x", id.replace(['#', '+'], "y")))
        );
        assert!(
            !subscribes(&strange, "dev/victim/#")
                && !subscribes(&strange, "#")
                && !subscribes(&strange, "user/x")
        );
    }
    // Characters of regular expressions have no meaning, and an inserted value is not expanded
    // again.
    for id in [".*", "[a-z]", "%u", "x${username}", "a|b"] {
        let literal = rights(rules, id, Some("victim"));
        assert!(publishes(&literal, &format!("dev/{id}/x")), "{id}");
        assert!(!publishes(&literal, "dev/victim/x"), "{id}");
    }
    let by_pattern = "[[rule]]\nclients = [\"truck-*\", \"a.c\"]\npublish = [\"t\"]";
    assert!(publishes(&rights(by_pattern, "truck-7", None), "t"));
    for strange in ["truck-/#", "truck-+", "xtruck-7", "abc"] {
        assert!(
            !publishes(&rights(by_pattern, strange, None), "t"),
            "{strange}"
        );
    }
}

/// Attack S23.
#[test]
fn an_id_makes_no_shared_subscription_of_a_rule() {
    let rules = "[[rule]]\npublish = [\"$%c/g/#\"]\nsubscribe = [\"$%c/g/#\", \"$%u/#\"]";
    assert!(subscribes(&rights(rules, "own", Some("own")), "$own/g/a"));
    for id in ["share", "queue"] {
        let strange = rights(rules, id, Some(id));
        assert!(!publishes(&strange, "a") && !subscribes(&strange, "a"));
    }
}

/// Attack S23.
#[test]
fn an_id_makes_no_rule_about_the_reports_of_the_broker() {
    let rules = "[[rule]]\npublish = [\"%c/#\", \"ge%c/#\"]\nsubscribe = [\"%c/#\", \"%u/#\"]";
    let own = rights(rules, "own", Some("user"));
    assert!(publishes(&own, "own/a") && subscribes(&own, "own/#") && subscribes(&own, "user/#"));
    for id in ["geo", "o"] {
        let strange = rights(rules, id, Some("geo"));
        assert!(!publishes(&strange, "geo/hel/bus/position"), "{id}");
        assert!(!subscribes(&strange, "geo/hel/#"), "{id}");
    }
    let named = rights("[[rule]]\npublish = [\"geo/%c/#\"]", "geo", None);
    assert!(publishes(&named, "geo/geo/position"));
}

#[test]
fn a_prohibition_that_cannot_be_filled_in_forbids_all() {
    let rules = "[[rule]]\npublish = [\"#\"]\nsubscribe = [\"#\", \"$SYS/#\"]\n[[rule]]\neffect = \"deny\"\nclients = [\"*\"]\npublish = [\"secret/%c\"]\nsubscribe = [\"secret/%c\"]";
    assert!(publishes(&rights(rules, "a", None), "secret/b"));
    assert!(!publishes(&rights(rules, "a", None), "secret/a"));
    let strange = rights(rules, "a/b", None);
    assert!(
        !publishes(&strange, "x") && !subscribes(&strange, "x") && !subscribes(&strange, "$SYS/#")
    );
}

#[test]
fn a_rule_for_users_does_not_apply_to_anonymous_clients() {
    let rules = "[[rule]]\nusers = [\"*\"]\npublish = [\"t\"]";
    assert!(publishes(&rights(rules, "x", Some("anna")), "t"));
    assert!(!publishes(&rights(rules, "x", None), "t"));
    assert!(!publishes(
        &rights("[[rule]]\npublish = [\"u/%u\"]", "x", None),
        "u/"
    ));
}

/// S12, and the contract: no client publishes under `geo/` unless a rule allows it.
#[test]
fn the_brokers_own_topics_are_granted_only_by_name() {
    let all = rights("[[rule]]\npublish = [\"#\", \"$SYS/#\"]", "x", None);
    assert!(publishes(&all, "a") && publishes(&all, "geo") && publishes(&all, "geography/x"));
    assert!(!publishes(&all, "geo/us-east/t/position") && !publishes(&all, "$SYS/broker/x"));
    let named = rights("[[rule]]\npublish = [\"geo/us-east/#\"]", "x", None);
    assert!(
        publishes(&named, "geo/us-east/t/position") && !publishes(&named, "geo/us-west/t/position")
    );
    let open = Access::new(None, false);
    assert!(
        !publishes(open.open(), "geo/x")
            && publishes(open.open(), "a")
            && subscribes(open.open(), "#")
    );
}

#[test]
fn answers_go_to_the_first_topic_below_which_the_client_may_subscribe() {
    let mut topics = ResponseTopics::default();
    for text in ["cmd/${region}/%c/response", "response/%c"] {
        topics.add(text).unwrap();
    }
    let of = |id, region, rights: &Rights| {
        let client = RuleClient {
            id,
            user: None,
            region,
            own: None,
        };
        let topic = topics.of(client, rights);
        topic.map(|topic| topic.as_str().to_owned())
    };
    let open = Access::new(None, false);
    let in_region = of("truck-7", Some("us-east"), open.open());
    assert_eq!(in_region.as_deref(), Some("cmd/us-east/truck-7/response"));
    let nowhere = of("truck-7", None, open.open());
    assert_eq!(nowhere.as_deref(), Some("response/truck-7"));
    assert_eq!(
        of("a/b", None, open.open()),
        None,
        "it has no level of its own"
    );

    let fleet = rights(FLEET, "truck-7", None);
    assert_eq!(of("truck-7", Some("us-east"), &fleet), in_region);
    assert_eq!(
        of("truck-7", None, &fleet),
        None,
        "no rule lets it subscribe"
    );
    for wrong in [
        "a/+",
        "#",
        "$SYS/%c",
        "$share/g/%c",
        "geo/%c",
        "a/",
        "${x}",
        "",
    ] {
        assert!(topics.add(wrong).is_err(), "{wrong}");
    }
}

/// Attack S24.
#[test]
fn an_empty_file_allows_nothing_and_a_broken_one_is_no_file() {
    let nothing = rights("", "x", Some("anna"));
    assert!(!publishes(&nothing, "a") && !subscribes(&nothing, "a"));
    for (broken, place) in [
        ("[[rule]]\npublish = \"a\"", "publish"),
        ("[[rule]]\npublishes = [\"a\"]", "publishes"),
        ("[[rule]]\neffect = \"maybe\"", "maybe"),
        (
            "[[rule]]\n[[rule]]\npublish = [\"ok\", \"a/#/b\"]",
            "rule[1].publish[1]",
        ),
        (
            "[[rule]]\nsubscribe = [\"a/${client}\"]",
            "rule[0].subscribe[0]",
        ),
        (
            "[[rule]]\nsubscribe = [\"$share/g/a\"]",
            "rule[0].subscribe[0]",
        ),
        ("[[rule]]\nusers = [\"\"]", "rule[0].users[0]"),
        ("[[rule", "line 1"),
        (
            "[[rule]]\nuser = [\"dispatch\"]",
            "line 2: unknown key \"user\"; did you mean \"users\"?",
        ),
    ] {
        let error = AccessRules::parse(broken).unwrap_err();
        assert!(error.contains(place), "{broken}: {error}");
    }
}

#[test]
fn rules_of_a_credential_stand_beside_those_of_the_file() {
    let own = OwnRules::parse(
        r#"[{"publish":["own/%c"],"subscribe":["secret/#"]},{"effect":"deny","users":["*"],"publish":["a/b"]}]"#,
    );
    let own = own.unwrap();
    let of = |access: &Access, own| {
        let client = RuleClient {
            id: "x",
            user: Some("anna"),
            region: None,
            own,
        };
        access.rights(client).0
    };
    let file =
        "[[rule]]\npublish = [\"a/+\"]\n[[rule]]\neffect = \"deny\"\nsubscribe = [\"secret/b\"]";
    let access = Access::new(Some(Arc::new(AccessRules::parse(file).unwrap())), false);
    let both = of(&access, Some(&own));
    assert!(publishes(&both, "own/x") && publishes(&both, "a/c"));
    // A prohibition in either set of rules wins over permissions in the other.
    assert!(!publishes(&both, "a/b") && !subscribes(&both, "secret/b"));
    assert!(subscribes(&both, "secret/c") && !subscribes(&both, "secret/#"));
    let file_alone = of(&access, None);
    assert!(publishes(&file_alone, "a/b") && !publishes(&file_alone, "own/x"));
    // Without a file, a client with rules of its own has no other rights.
    let open = Access::new(None, true);
    let alone = of(&open, Some(&own));
    assert!(publishes(&alone, "own/x") && !publishes(&alone, "a/c"));
    assert!(publishes(&of(&open, None), "a/c"));
    let empty = OwnRules::parse("[]").unwrap();
    let nothing = of(&open, Some(&empty));
    assert!(!publishes(&nothing, "a/c") && !subscribes(&nothing, "a"));
    // The form in which a will keeps the rules.
    let kept = OwnRules::parse(own.json()).unwrap();
    assert!(publishes(&of(&open, Some(&kept)), "own/x"));
}

/// Attack S24.
#[test]
fn a_file_that_cannot_be_read_leaves_the_rules_in_force() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("acl.toml");
    std::fs::write(&path, "[[rule]]\npublish = [\"a\"]").unwrap();
    let access = Access::new(Some(Arc::new(AccessRules::load(&path).unwrap())), false);
    let client = RuleClient {
        id: "x",
        user: None,
        region: None,
        own: None,
    };
    let before = access.generation();
    for broken in ["[[rule]]\npublish = [\"#/a\"]", "nonsense"] {
        std::fs::write(&path, broken).unwrap();
        let error = access.reload(&path).unwrap_err().to_string();
        assert!(error.contains("acl.toml"), "{error}");
    }
    std::fs::remove_file(&path).unwrap();
    assert!(access.reload(&path).is_err());
    assert!(publishes(&access.rights(client).0, "a") && access.generation() == before);
    std::fs::write(&path, "").unwrap();
    access.reload(&path).unwrap();
    assert!(!publishes(&access.rights(client).0, "a") && access.generation() > before);
}

#[test]
fn an_unknown_placeholder_is_refused_with_its_place() {
    for (rule, place) in [
        ("publish = [\"dev/%C/x\"]", "publish[0]: `dev/%C/x`: `%C`"),
        (
            "subscribe = [\"a\", \"dev/%i\"]",
            "subscribe[1]: `dev/%i`: `%i`",
        ),
        (
            "publish = [\"a/${client}/b\"]",
            "publish[0]: `a/${client}/b`: `${client}`",
        ),
        ("publish = [\"a/${user\"]", "`${user`"),
        ("clients = [\"%U-*\"]", "clients[0]: `%U-*`: `%U`"),
        (
            "clients = [\"%c\"]",
            "clients[0]: `%c`: the only placeholders",
        ),
        ("users = [\"%u\"]", "users[0]: `%u`: "),
    ] {
        for effect in ["allow", "deny"] {
            let rule = format!("[[rule]]\neffect = \"{effect}\"\n{rule}");
            let error = AccessRules::parse(&rule).unwrap_err();
            assert!(
                error.contains("rule[0].") && error.contains(place),
                "{error}"
            );
        }
    }
    let encoded = rights("[[rule]]\npublish = [\"a%2Fb/100%/%C3%A4\"]", "x", None);
    assert!(publishes(&encoded, "a%2Fb/100%/%C3%A4"));
}

#[test]
fn a_name_pattern_may_hold_the_user_name_and_any_characters() {
    let fits = |pattern: &str, id: &str, user: Option<&str>| {
        let rule = format!("[[rule]]\nclients = [{pattern:?}]\npublish = [\"t\"]");
        publishes(&rights(&rule, id, user), "t")
    };
    for (pattern, id, user) in [
        ("%u", "ann", Some("ann")),
        ("${username}-*", "ann-phone", Some("ann")),
        ("*-%u-*", "a-ann-ann-b", Some("ann")),
        ("a*b*c", "abbcbc", None),
        ("*", "ä", None),
        ("*ä", "öä", None),
        ("a*a", "aa", None),
    ] {
        assert!(fits(pattern, id, user), "{pattern} {id}");
    }
    for (pattern, id, user) in [
        ("%u", "bob", Some("ann")),
        ("%u", "%u", None),
        ("%u*", "x", Some("")),
        ("%u-*", "a-b", Some("*")),
        ("a*a", "a", None),
        ("a*b*c", "acb", None),
        ("truck-*", "xtruck-1", None),
    ] {
        assert!(!fits(pattern, id, user), "{pattern} {id}");
    }
}

#[test]
fn a_bound_client_id_belongs_to_its_user() {
    let rules = r#"
[[rule]]
effect = "bind"
users = ["fleet", "depot"]
clients = ["truck-*"]
[[rule]]
effect = "bind"
users = ["ann", "bob"]
clients = ["%u", "%u-*"]
"#;
    let access = Access::new(Some(Arc::new(AccessRules::parse(rules).unwrap())), false);
    let may_connect = |user, id| {
        access.may_connect(RuleClient {
            id,
            user,
            region: None,
            own: None,
        })
    };
    for (user, id) in [
        (Some("fleet"), "truck-7"),
        (Some("depot"), "truck-us/7"),
        (Some("ann"), "ann"),
        (Some("ann"), "ann-phone"),
        (Some("guest"), "any"),
        (None, "any"),
    ] {
        assert!(may_connect(user, id), "{user:?} {id}");
    }
    for (user, id) in [
        (Some("fleet"), "any"),
        (Some("ann"), "truck-7"),
        (Some("ann"), "bob"),
        (Some("guest"), "truck-7"),
        (Some("guest"), "ann"),
        (Some("guest"), "bob-phone"),
        (None, "ann"),
        (None, "truck-7"),
        (None, "truck-us/7"),
    ] {
        assert!(!may_connect(user, id), "{user:?} {id}");
    }
    assert!(Access::new(None, false).may_connect(RuleClient {
        id: "truck-7",
        user: None,
        region: None,
        own: None,
    }));
    for wrong in [
        "effect = \"bind\"\nusers = [\"ann\"]",
        "effect = \"bind\"\nclients = [\"a\"]\npublish = [\"t\"]",
    ] {
        let error = AccessRules::parse(&format!("[[rule]]\n{wrong}")).unwrap_err();
        assert!(error.starts_with("rule[0].effect: "), "{error}");
    }
    assert!(OwnRules::parse(r#"[{"effect":"bind","clients":["a"]}]"#).is_err());
}

#[test]
fn a_topic_in_protobuf_needs_the_rights_to_the_same_topic_without_the_prefix() {
    let rules = r##"
[[rule]]
subscribe = ["geo/hel/#"]
[[rule]]
effect = "deny"
subscribe = ["geo/hel/van/#"]
"##;
    let rights = rights(rules, "map", None);
    for (topic, may) in [
        ("geo/hel/bus/position", true),
        ("geo/hel/van/position", false),
        ("geo/oulu/bus/position", false),
    ] {
        for form in ["", "$protobuf/"] {
            let topic = format!("{form}{topic}");
            assert_eq!(subscribes(&rights, &topic), may, "{topic}");
            let name = TopicName::new(Text::try_from(topic.as_str()).unwrap()).unwrap();
            assert_eq!(rights.may_receive(&name), may, "{topic}");
            assert!(!rights.may_publish(&name), "{topic}");
        }
    }
    assert!(
        !subscribes(&rights, "$protobuf/#")
            && subscribes(&rights, "$share/g/$protobuf/geo/hel/bus/#")
    );
}

#[test]
fn a_refusal_names_the_rule_or_the_topics_that_are_allowed_instead() {
    let access = Access::new(Some(Arc::new(AccessRules::parse(FLEET).unwrap())), false);
    let why = |user, topic: &str| {
        let client = RuleClient {
            id: "truck-7",
            user,
            region: Some("us-east"),
            own: None,
        };
        let topic = TopicName::new(Text::try_from(topic).unwrap()).unwrap();
        access.why_refused(client, RequestedTopic::Publish(&topic))
    };
    assert_eq!(
        why(Some("ops"), "cmd/us-east/truck-7/unlock"),
        "rule[2] forbids cmd/+/+/unlock"
    );
    assert_eq!(
        why(None, "gps/us-west/truck-7/position"),
        "no access rule allows it; allowed are gps/us-east/truck-7/position"
    );
}
