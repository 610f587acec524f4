//! Checks that a real PostgreSQL interprets the agent's standby names, settings, slots and TLS options as intended.

use crate::postgres::{Node, as_postgres, primary};
use garden_agent::postgres::conf::guc;
use garden_agent::postgres::{connect, slots};
use proto::core::judge::names::for_server;
use proto::core::judge::slots::SlotPlan;
use proto::core::judge::standby_names::{Form, render_names};
use proto::ids::MemberName;
use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;
use std::process::{Child, Command, Stdio};

/// `pg_receivewal`, which confirms the WAL that it has flushed, like a standby.
fn receiver(name: &str, node: &Node) -> Child {
    let dir = node.root.join("received");
    std::fs::create_dir_all(&dir).expect("create");
    Command::new(node.ctx.bin("pg_receivewal"))
        .args(["-h", "127.0.0.1", "-U", "replicator", "--synchronous", "-n"])
        .args(["-p", &node.port.to_string(), "-D"])
        .arg(dir)
        .env("PGAPPNAME", name)
        .env("PGPASSWORD", "rep")
        .stderr(Stdio::null())
        .spawn()
        .expect("pg_receivewal")
}

#[test]
fn a_server_recognises_a_synchronous_standby_by_its_name() {
    as_postgres(async {
        let node = primary("named", 24071, "").await;
        let version = node.ctx.major_version().await.expect("a version");
        let long = format!("{}ß{}", "x".repeat(40), "y".repeat(40));
        for name in ["münchen-2", "a\"b", long.as_str()] {
            let mut child = receiver(name, &node);
            let told = for_server(&render_names(&[name.to_owned()], 1, Form::First), version);
            let set = format!("ALTER SYSTEM SET synchronous_standby_names = '{told}'");
            node.query(&set).await;
            node.query("SELECT pg_catalog.pg_reload_conf()").await;
            let shown = MemberName::new(name).shown_name(version);
            let query = format!(
                "SELECT sync_state FROM pg_catalog.pg_stat_replication \
                 WHERE application_name = '{shown}'"
            );
            node.query_until(&query, "sync").await;
            child.kill().expect("killed");
            child.wait().expect("ended");
        }
    });
}

#[test]
fn a_bad_value_is_found_in_every_language_of_the_server() {
    as_postgres(async {
        let node = Node::new("judged", 24072, "");
        let long = "x".repeat(200_000);
        for (name, value) in [
            ("log_error_verbosity", "verbose"),
            ("log_min_messages", "panic"),
            ("log_line_prefix", "LOG: FATAL: %m"),
            ("log_destination", "syslog"),
            ("lc_messages", "C.UTF-8"),
            ("app.document", long.as_str()),
        ] {
            let given = [
                (name, value),
                ("work_mem", "1kB"),
                ("work_men", "4MB"),
                ("archive_command", "a\0b"),
                ("not-a-name", "1"),
                ("hot_standby", "maybe"),
            ];
            let own = |(name, value): (&str, &str)| (name.to_owned(), value.to_owned());
            let given: BTreeMap<String, String> = given.map(own).into();
            let good = guc::check(&node.ctx, given).await.expect("a verdict");
            let expected: BTreeMap<String, String> =
                [(name, value), ("work_mem", "64")].map(own).into();
            assert!(good == expected, "{name}: {:?}", good.keys());
        }
    });
}

#[test]
fn thousands_of_slots_that_do_not_fit_make_one_log_line() {
    as_postgres(async {
        let node = primary("slots", 24073, "").await;
        let plan = SlotPlan {
            create_physical: (0..2000).map(|n| format!("slot_{n:04}")).collect(),
            ..SlotPlan::default()
        };
        let problems = slots::carry_out(&node.ctx, &plan).await;
        assert_eq!(problems.len(), 1, "{problems:?}");
        assert!(problems[0].contains("slot_0010") && problems[0].contains("1989 more"));
        assert!(problems[0].ends_with("raise max_replication_slots"));
        let count = node
            .query("SELECT count(*) FROM pg_catalog.pg_replication_slots")
            .await;
        assert_eq!(count.as_deref(), Some("10"));
    });
}

/// PostgreSQL 17 and later accept direct TLS negotiation only if the client sends the ALPN protocol name.
#[test]
fn a_session_can_begin_with_tls() {
    as_postgres(async {
        let temp = tempfile::tempdir().expect("a temporary directory");
        let dir = temp.path().to_path_buf();
        let pair = rcgen::KeyPair::generate().expect("key");
        let names = vec![String::from("127.0.0.1"), String::from("localhost")];
        let made = rcgen::CertificateParams::new(names).expect("names");
        let made = made.self_signed(&pair).expect("certificate");
        let (cert, key) = (dir.join("server.crt"), dir.join("server.key"));
        std::fs::write(&cert, made.pem()).expect("write");
        std::fs::write(&key, pair.serialize_pem()).expect("write");
        std::fs::set_permissions(&key, PermissionsExt::from_mode(0o600)).expect("mode");
        let config = |negotiation: &str| {
            format!(
                "postgresql:
  use_unix_socket: false
  parameters: {{ssl: 'on', ssl_cert_file: '{}', ssl_key_file: '{}'}}
  authentication: {{superuser: {{sslmode: require, sslnegotiation: {negotiation}}}}}
",
                cert.display(),
                key.display()
            )
        };
        let version = Node::new("version", 24074, &config("postgres"));
        let version = version.ctx.major_version().await.expect("a version");
        let negotiation = if version >= 17 { "direct" } else { "postgres" };
        let node = primary("tls", 24075, &config(negotiation)).await;
        let client = connect::superuser(&node.ctx).await.expect("a session");
        let query =
            "SELECT ssl FROM pg_catalog.pg_stat_ssl WHERE pid = pg_catalog.pg_backend_pid()";
        let row = client.query_one(query, &[]).await.expect("an answer");
        assert!(row.get::<_, bool>(0));
    });
}
