use meridian_mqtt::text::Text;
use meridian_mqtt::topic::TopicName;
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use proptest::sample::select;

use super::*;
use crate::{Access, AccessRules, RuleClient, read_rules};

const RULES: &str = r##"
    rule = [
        { users = ["truck-1", "truck-10"], publish = ["a"] },
        { users = ["truck-*"], publish = ["b"] },
        { users = ["*-1"], publish = ["c"] },
        { clients = ["%u-phone", "bus-7"], publish = ["d"] },
        { users = ["*"], clients = ["bus-*"], publish = ["e"] },
        { publish = ["f"] },
        { effect = "deny", users = ["truck-10"], publish = ["b"] },
        { effect = "bind", users = ["ann"], clients = ["%u-*"] },
        { effect = "bind", users = ["truck-1*"], clients = ["bus-7"] },
    ]"##;

fn client<'a>(id: &'a str, user: Option<&'a str>) -> RuleClient<'a> {
    RuleClient {
        id,
        user,
        region: None,
        own: None,
    }
}

fn in_cluster() -> Access {
    let access = Access::new(None, false);
    let texts = read_rules(RULES).unwrap();
    let rules = texts.iter().enumerate();
    let rules = rules.map(|(at, text)| (at.to_string().into(), ClusterRule::new(text).ok()));
    access.cluster().change(RuleChanges {
        rules: rules.collect(),
        enforces: true,
        ..RuleChanges::default()
    });
    access
}

#[test]
fn the_index_gives_the_same_answers_as_a_file_with_the_same_rules() {
    let file = Access::new(Some(Arc::new(AccessRules::parse(RULES).unwrap())), false);
    let cluster = in_cluster();
    let users = ["truck-1", "truck-10", "truck-100", "ann", "äö-1", "t"].map(Some);
    for user in users.into_iter().chain([None]) {
        for id in ["ann-phone", "bus-7", "bus-70", "truck-1-phone", "ä"] {
            let client = client(id, user);
            let answers = |access: &Access| {
                let (rights, _) = access.rights(client);
                let topics = ["a", "b", "c", "d", "e", "f", "g"].map(TopicName::from_static);
                let allowed = topics.map(|topic| rights.may_publish(&topic));
                (access.may_connect(client), allowed)
            };
            assert_eq!(answers(&cluster), answers(&file), "{client:?}");
        }
    }
}

#[test]
fn nothing_is_allowed_when_the_last_rule_is_removed() {
    let access = in_cluster();
    let all = access.cluster().find("", usize::MAX, |_, _| true);
    access.cluster().change(RuleChanges {
        rules: all.into_iter().map(|(id, _)| (id, None)).collect(),
        ..RuleChanges::default()
    });
    let client = client("bus-7", Some("truck-1"));
    let named = NamedClient::new(client, None);
    assert_eq!(candidate_counts(&access, named), [0, 0]);
    let (rights, _) = access.rights(client);
    assert!(!rights.may_publish(&TopicName::from_static("f")));
}

/// The groups about topics, and those of bindings, that a client is compared with.
fn candidate_counts(access: &Access, client: NamedClient<'_>) -> [usize; 2] {
    let rules = access.cluster().indexed.read();
    let kinds: [fn(&RuleIndex) -> &GroupIndex; 2] =
        [|index| &index.topics, |index| &index.bindings];
    kinds.map(|kind| {
        let (of_user, of_id) = rules.candidates(client, kind);
        of_user.chain(of_id).count()
    })
}

/// Sets rules in the form of a file, and deletes those without a text.
fn change(access: &Access, rules: &[(usize, Option<String>)]) -> ChangedTenants {
    let rule = |text: &String| {
        let texts = read_rules(&format!("rule = [{{ {text} }}]")).unwrap();
        ClusterRule::new(&texts[0]).unwrap()
    };
    let rules = (rules.iter()).map(|(id, text)| (id.to_string().into(), text.as_ref().map(rule)));
    access.cluster().change(RuleChanges {
        rules: rules.collect(),
        ..RuleChanges::default()
    })
}

#[test]
fn a_client_is_compared_with_few_of_many_rules_for_all_or_for_its_user() {
    let access = in_cluster();
    let named = NamedClient::new(client("x500", Some("fleet")), None);
    let [before, _] = candidate_counts(&access, named);
    let rules = (100..1000).flat_map(|at| {
        let own = format!("users = ['fleet'], clients = ['x{at}']");
        [
            format!("publish = ['all/{at}']"),
            format!("{own}, publish = ['own/{at}']"),
            format!("{own}, effect = 'bind'"),
            format!("users = ['u{at}'], clients = ['x500'], publish = ['own/501']"),
        ]
    });
    change(&access, &Vec::from_iter((100..).zip(rules.map(Some))));
    assert_eq!(candidate_counts(&access, named)[0], before + 1);
    let rules = access.cluster().indexed.read();
    let first = rules.candidates(named, |index| &index.bindings).1.next();
    assert!(first.unwrap().first().json().contains("x500"));
    let merged = rules
        .groups_of(named)
        .into_iter()
        .filter_map(RuleGroup::merged);
    assert_eq!(merged.count(), 1);
    drop(rules);
    let (rights, _) = access.rights(named.whole);
    let allowed = ["all/100", "all/999", "own/500", "own/501"]
        .map(|topic| rights.may_publish(&TopicName::from_static(topic)));
    assert_eq!(allowed, [true, true, true, false]);
}

#[test]
fn a_change_names_the_tenants_of_the_former_and_of_the_new_rules() {
    let access = in_cluster();
    let of = |tenant: &str| Some(format!("tenant = '{tenant}', publish = ['a']"));
    let [acme, zeta] = ["acme", "zeta"].map(|name| Some(Arc::from(name)));
    assert_eq!(change(&access, &[(100, of("acme"))]), [acme.clone()].into());
    assert_eq!(
        change(&access, &[(100, of("zeta"))]),
        [acme, zeta.clone()].into()
    );
    assert_eq!(
        change(&access, &[(100, None), (0, None)]),
        [None, zeta].into()
    );
    assert_eq!(change(&access, &[(100, None)]), [].into());
}

#[test]
fn rules_are_counted_by_the_beginning_of_their_ids() {
    let access = in_cluster();
    let ids = [19, 20, 200, 201, 21];
    change(
        &access,
        &ids.map(|id| (id, Some("publish = ['a']".to_owned()))),
    );
    let counts = ["20", "201", "22"].map(|prefix| access.cluster().count_with_prefix(prefix));
    assert_eq!(counts, [3, 1, 0]);
}

const AUDIENCES: [&str; 9] = [
    "",
    "users = ['truck-*'],",
    "users = ['ann', 'truck-1'], clients = ['bus-7', 'ann-phone'],",
    "users = ['*'], clients = ['bus-*'],",
    "clients = ['%u-phone'],",
    "users = [],",
    "users = ['truck-*'], clients = ['bus-7', 'bus-70'],",
    "users = ['ann', 'truck-1'], clients = ['bus-70'],",
    "clients = ['bus-7'],",
];

fn any_rule() -> impl Strategy<Value = String> {
    // Most rules allow, and many are for all clients, so that a group is merged and split again.
    let audience = prop_oneof![Just(AUDIENCES[0]), select(&AUDIENCES[..])];
    (audience, 0..20, 0..3).prop_map(|(audience, kind, filter)| match kind {
        0 | 3 if audience.contains("clients") => format!("{audience} effect = 'bind'"),
        1 => format!("{audience} effect = 'deny', publish = ['t/{filter}/x']"),
        2 => format!("{audience} publish = ['own/%c']"),
        _ => format!("{audience} publish = ['t/{kind}/+', 't/{filter}/x', 'u/{kind}/{filter}']"),
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn after_any_changes_the_answers_are_those_of_a_file(
        changes in vec(vec((0..60_usize, option::weighted(0.7, any_rule())), 1..40), 1..6),
    ) {
        let (cluster, mut present) = (Access::new(None, false), BTreeMap::new());
        cluster.cluster().change(RuleChanges { enforces: true, ..RuleChanges::default() });
        for rules in changes {
            change(&cluster, &rules);
            present.extend(rules);
            let texts = present.values().flatten().map(|text| format!("{{ {text} }},\n"));
            let file = AccessRules::parse(&format!("rule = [{}]", String::from_iter(texts)));
            let file = Access::new(Some(Arc::new(file.unwrap())), false);
            for user in [Some("truck-1"), Some("truck-+"), Some("ann"), None] {
                for id in ["ann-phone", "bus-7", "bus-70"] {
                    let client = client(id, user);
                    prop_assert_eq!(answers(&cluster, client), answers(&file, client));
                }
            }
        }
    }
}

/// Whether a client may connect, and the topics of [`any_rule`] to which it may publish.
fn answers(access: &Access, client: RuleClient<'_>) -> (bool, Vec<String>) {
    let (rights, _) = access.rights(client);
    let topics = (0..20).flat_map(|at| [format!("t/{at}/x"), format!("u/{at}/0")]);
    let mut topics = Vec::from_iter(topics.chain(["own/bus-7".to_owned()]));
    topics.retain(|topic| {
        rights.may_publish(&TopicName::new(Text::try_from(&**topic).unwrap()).unwrap())
    });
    (access.may_connect(client), topics)
}
