//! Limits of packets, clients and rates.

use super::*;

#[test]
fn a_device_can_send_the_positions_of_a_day_at_once() {
    let fix =
        r#"{"ts":1764000000000,"lat":60.170812,"lon":24.941412,"speed_mps":12.4,"accuracy_m":5},"#;
    let limits = load("", &[]).unwrap().limits;
    assert!(limits.max_packet as usize > 24 * 3600 / 10 * fix.len());
}

#[test]
fn the_largest_packet_is_what_mqtt_can_say() {
    let config = load("[limits]\nmax_packet = 268435455", &[]).unwrap();
    assert_eq!(config.limits.max_packet, 268_435_455);
    assert!(load("[limits]\nmax_packet = \"256MB\"", &[]).is_err());
    let in_cluster = |size: &str| {
        let text =
            format!("[cluster]\nbind = \"127.0.0.1:7883\"\n[limits]\nmax_packet = \"{size}\"");
        load(&text, &[])
    };
    assert!(in_cluster("32MB").is_ok());
    let mistakes = in_cluster("33MB").unwrap_err();
    assert!(
        mistakes[0].starts_with("limits.max_packet: "),
        "{mistakes:?}"
    );
}

#[test]
fn limits_apply_to_loopback_addresses_only_if_they_are_configured() {
    let limits = load("", &[]).unwrap().limits;
    assert_eq!(limits.max_connections_per_address.elsewhere, Some(4096));
    assert!(
        limits.max_connections_per_address.loopback.is_none()
            && limits.connection_rate_per_address.loopback.is_none()
    );
    assert!(limits.publish_rate.is_none() && limits.publish_bytes_rate.is_none());
    let text = "[limits]\nmax_connections_per_address = 7\nconnection_rate_per_address = \"off\"\npublish_rate = \"100/s\"\npublish_bytes_rate = \"1MB/s\"\nuser_publish_rate = \"1000/s\"\nuser_publish_bytes_rate = \"2MB/s\"";
    let limits = load(text, &[]).unwrap().limits;
    assert_eq!(
        (
            limits.max_connections_per_address.elsewhere,
            limits.connection_rate_per_address.elsewhere
        ),
        (Some(7), None)
    );
    assert_eq!(limits.max_connections_per_address.loopback, Some(7));
    assert_eq!(
        (limits.publish_rate, limits.publish_bytes_rate),
        (Some(100), Some(1 << 20))
    );
    for (text, rate) in [
        ("", Some(100)),
        ("publish_rate = \"20/s\"", Some(20)),
        ("publish_rate = \"off\"", None),
        ("publish_rate = \"20/s\"\ndevice_rate = \"5/s\"", Some(5)),
        ("device_rate = \"off\"", None),
    ] {
        let limits = load(&format!("[limits]\n{text}"), &[]).unwrap().limits;
        assert_eq!(limits.device_rate, rate, "{text}");
    }
    let (_, of_user) = limits.publish_rates();
    assert_eq!(
        (of_user.messages, of_user.bytes),
        (Some(1000), Some(2 << 20))
    );
    let quotas = |text: &str| {
        let limits = load(text, &[]).unwrap().limits;
        [limits.max_sessions_per_user, limits.max_retained_per_user]
            .map(|quota| (quota.user_max, quota.anonymous_max))
    };
    assert_eq!(quotas(""), [(Some(10_000), None), (Some(100_000), None)]);
    let text = "[limits]\nmax_sessions_per_user = 7\nmax_retained_per_user = \"off\"";
    assert_eq!(quotas(text), [(Some(7), Some(7)), (None, None)]);
    for (key, wrong) in [
        ("publish_rate", "\"0/s\""),
        ("publish_bytes_rate", "\"0KB/s\""),
        ("max_connections_per_address", "0"),
        ("max_sessions_per_user", "-1"),
        ("connection_rate_per_address", "\"fast\""),
    ] {
        let mistakes = load(&format!("[limits]\n{key} = {wrong}"), &[]).unwrap_err();
        assert!(
            mistakes[0].starts_with(&format!("limits.{key}: ")),
            "{mistakes:?}"
        );
    }
}
