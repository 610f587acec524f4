use super::config::{List, tls_option, uses_tls};
use super::members::{Proofs, Roster, updated};
use super::*;
use proto::dcs::{ClusterView, ConfigRecord, Key, Op};
use serde_json::{Value, json};

fn server(name: &str, host: &str) -> Server {
    Server::with_ports(name, host, 5432, 8008).expect("a server")
}

fn list(servers: &[(&str, &str)]) -> List {
    List {
        servers: servers.iter().map(|(n, host)| server(n, host)).collect(),
        ..List::default()
    }
}

/// The list after one response in which these members have a key, and respond at their addresses.
fn after(before: &List, members: &[(&str, &str)], forgotten: Value) -> List {
    with_proofs(before, members, members, forgotten)
}

fn with_proofs(
    before: &List,
    members: &[(&str, &str)],
    responding: &[(&str, &str)],
    forgotten: Value,
) -> List {
    let member = |(name, host): &(&str, &str)| json!({"name": name, "host": host, "port": 5432, "api_url": format!("http://{host}:8008/patroni")});
    let members: Vec<Value> = members.iter().map(member).collect();
    let document = json!({"scope": "garden", "members": members, "garden_forgotten": forgotten});
    let proof = |(name, host): &(&str, &str)| (format!("{host}:8008"), (*name).to_owned());
    let proofs: Proofs = responding.iter().map(proof).collect();
    let roster = Roster::parse(&document).expect("a roster");
    updated(before, &[roster], &proofs).0
}

const A: (&str, &str) = ("a", "192.0.2.1");
const B: (&str, &str) = ("b", "192.0.2.2");

#[test]
fn only_forget_removes_a_server() {
    let both = list(&[A, B]);
    assert_eq!(after(&list(&[A]), &[A, B], json!({})), both);
    assert_eq!(after(&both, &[A], json!({})), both, "an expired key");
    assert_eq!(after(&both, &[], json!({})), both, "an emptied etcd");
    assert_eq!(after(&both, &[A], json!({"b": 5})), list(&[A]));
    assert_eq!(after(&both, &[], json!({"a": 4, "b": 5})), both);
}

#[test]
fn a_member_that_has_returned_stays_until_the_next_forget() {
    let returned = after(&list(&[A]), &[A, B], json!({"b": 5}));
    assert_eq!(returned.servers, list(&[A, B]).servers);
    assert_eq!(after(&returned, &[A], json!({"b": 5})), returned);
    let restored = after(&returned, &[A], json!({"b": 3}));
    assert_eq!(restored, returned, "an etcd from a backup");
    assert_eq!(after(&returned, &[A], json!({"b": 6})), list(&[A]));
}

#[test]
fn an_address_changes_only_when_the_member_has_moved_there() {
    let (both, moved) = (list(&[A, B]), ("b", "192.0.2.9"));
    let seen = |responding: &[_]| with_proofs(&both, &[A, moved], responding, json!({}));
    assert_eq!(seen(&[A, moved]), list(&[A, moved]));
    assert_eq!(seen(&[A]), both, "unreachable");
    assert_eq!(seen(&[A, ("c", moved.1)]), both, "another member");
    assert_eq!(seen(&[A, B, moved]), both, "the listed address works");
    let swapped = [("a", B.1), ("b", A.1)];
    assert_eq!(after(&both, &swapped, json!({})), list(&swapped));
    let renamed = [A, ("c", B.1)];
    assert_eq!(after(&both, &renamed, json!({})), list(&renamed));
}

#[test]
fn names_and_addresses_stay_text() {
    for host in ["a b", "a\nb", "unix@/x", "$X", "a#", "", "0.0.0.0", "[a]"] {
        assert!(
            Server::with_ports("a", host, 5432, 8008).is_err(),
            "{host:?}"
        );
    }
    let servers = [
        server("x }\n  bind :1 #\"$Y", "::1"),
        server("spare:1", "h"),
    ];
    let text = haproxy_cfg(&servers, Some("one\nglobal"), None);
    let plain = haproxy_cfg(&[server("x", "::1"), server("y", "h")], None, None);
    assert_eq!(text.lines().count(), plain.lines().count());
    assert!(!text.contains("bind :1") && !text.contains("$Y"), "{text}");
    let read = List::read(&text).expect("a list");
    assert_eq!(read.servers, [servers[1].clone(), servers[0].clone()]);
    assert_eq!(read.notes.scope.as_deref(), Some("one\nglobal"));
}

#[test]
fn a_rewrite_keeps_the_changes_of_the_owner_or_does_not_happen() {
    let edit = |text: String| text.replace("httpchk OPTIONS /replica", "httpchk GET /async");
    let file = |list: &List| edit(haproxy_cfg(&list.servers, None, Some("/ca.crt")));
    let (one, two) = (list(&[A]), list(&[A, B]));
    assert_eq!(two.write(&file(&one)), file(&two));
    assert_eq!(List::read(&file(&two).replace('\n', "\r\n")), Ok(two));
    for (old, new) in [
        ("# follow-members: ", "# "),
        ("192.0.2.1:5432 check\n", "192.0.2.1:5432 check weight 2\n"),
        ("listen reads", "listen replicas"),
        ("listen member_agents", "listen agents"),
    ] {
        assert!(List::read(&file(&one).replace(old, new)).is_err(), "{new}");
    }
    let shipped = include_str!("../../../../deploy/haproxy/haproxy.cfg");
    assert!(List::read(shipped).is_err());
}

#[test]
fn the_follower_finds_the_tls_options_of_the_checks() {
    let servers = list(&[A]).servers;
    let plain = haproxy_cfg(&servers, None, None);
    assert!(!uses_tls(&plain) && !plain.contains("setenv GARDEN_CHECK_SOCKET"));
    let extended = |text: &str, options: &str| {
        let variable = "\"${GARDEN_CHECK_OPTIONS[*]}\"";
        text.replace(variable, &format!("{variable} {options}"))
    };
    let installed = haproxy_cfg(&servers, None, Some("/ca.crt"));
    assert!(installed.contains("server a 192.0.2.1:8008\n"));
    for text in [
        extended(&installed, "crt /own.pem"),
        extended(&plain, "check-ssl ca-file /ca.crt crt /own.pem"),
    ] {
        let found = ["ca-file", "crt"].map(|option| tls_option(&text, option));
        assert_eq!(found, [Some("/ca.crt"), Some("/own.pem")]);
    }
}

#[test]
fn a_file_of_version_0_6_0_still_follows_the_members() {
    let text = include_str!("haproxy-0.6.0.cfg");
    assert_eq!(List::read(text), Ok(list(&[A])));
    assert_eq!(list(&[A]).write(text), text);
    assert_eq!(List::read(&list(&[A, B]).write(text)), Ok(list(&[A, B])));
    let authorities = tls_option(text, "ca-file");
    assert_eq!(authorities, Some("/etc/garden-agent/certs/ca.crt"));
}

#[test]
fn the_pooled_port_follows_the_members() {
    let file = |list: &List| {
        let plain = haproxy_cfg(&list.servers, None, Some("/ca.crt"));
        super::with_pooled_port(&plain).expect("our file")
    };
    let (one, two) = (list(&[A]), list(&[A, B]));
    assert_eq!(two.write(&file(&one)), file(&two));
    assert!(file(&two).contains("192.0.2.2:6432 check\n") && file(&two).contains("maxconn 3200"));
    assert_eq!(List::read(&file(&two)), Ok(two));
}

#[test]
fn pools_that_could_take_the_reserved_connections_are_found() {
    let ini = super::pgbouncer_ini(None);
    let found = |ini: &str, hosts, reserved| super::lockout(ini, "postgres", hosts, reserved);
    for hosts in [1, 3, 20] {
        let reserved = super::reserved_connections(hosts);
        assert_eq!(found(&ini, hosts + 1, reserved), [""; 0]);
    }
    assert!(found(&ini, 5, 25).concat().contains("connections=35`"));
    for (old, new, problems) in [
        ("\npostgres =", "\n;postgres =", 1),
        ("connections=5", "connections=0", 1),
        ("connections=5", "connections=50", 1),
        ("connections=5", "connections = 2 pool_mode=session", 0),
        ("[users]", "[pgbouncer]\nmax_user_connections = 6", 0),
    ] {
        assert_eq!(
            found(&ini.replace(old, new), 3, 25).len(),
            problems,
            "{new}"
        );
    }
}

#[test]
fn a_password_stays_one_field_of_the_pooler() {
    let users = pgbouncer_users(&[("u", "a\" \"b")]);
    assert_eq!(users.as_deref(), Ok("\"u\" \"a\"\" \"\"b\"\n"));
    assert!(pgbouncer_users(&[("u", "a\n\"v\" \"w")]).is_err());
}

#[test]
fn a_forgotten_host_loses_only_the_pooler_that_gardenctl_has_added() {
    let own = json!({"console": "b:6432", "databases": ["app"]});
    let config = json!({"garden": {"poolers": [pooler("a"), own]}}).to_string();
    let view = ClusterView {
        config: ConfigRecord::parse(&config, proto::ids::Revision(7)),
        ..ClusterView::default()
    };
    let writes = |host| without_pooler(&view, host).expect("a list").then;
    let rest = json!({"garden": {"poolers": [own]}}).to_string();
    assert_eq!(writes("a"), [Op::put(Key::Config, rest)]);
    assert_eq!(writes("b"), []);
}
