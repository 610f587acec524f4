//! What the agent finds out about its PostgreSQL, with a real primary and a real standby. Both are configured and
//! started with the files that the driver writes.

mod node;
mod slots;

use garden_agent::postgres::conf::{self, ConfState};
use garden_agent::postgres::connect::{self, ConninfoKind, Role};
use garden_agent::postgres::observe::probe::ProbeState;
use garden_agent::postgres::pgdata::controldata;
use garden_client::postgres;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use node::{Node, PRIMARY, answer, initdb, started_primary};
use proto::core::seen::{ControlState, DataDir, Process, Sql, Upstream};
use proto::wal::{Lsn, Timeline};
use serde_json::json;
use slots::{check_slot_copy, check_slots, create_slot};
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};
use support::programs::postgres_program;

#[tokio::test]
async fn the_state_of_a_primary_and_its_standby_is_found() {
    if crate::again::done_as_postgres() {
        return;
    }
    let mut state = ProbeState::default();
    let mut primary = started_primary("primary", 22010, &mut state).await;
    let seen = primary.sample(&mut state).await;
    assert_eq!(seen.data_dir, DataDir::Initialised);
    assert_eq!(seen.process, Process::Alive { pid: primary.pid() });
    assert_eq!((seen.signal_file, seen.cut_off_epoch), (false, None));
    let sample = answer(&seen).expect("answers");
    assert!(
        !sample.in_recovery && sample.flush_lsn > Lsn::NONE,
        "{sample:#?}"
    );
    assert_eq!(sample.timeline, Some(Timeline(1)));
    assert_eq!(sample.server_version / 10_000, seen.major_version);
    assert!(
        sample.postmaster_start_time.contains(' '),
        "{}",
        sample.postmaster_start_time
    );
    check_written(&primary);

    let upstream = Upstream::Member {
        name: "primary".into(),
        conn_url: String::from("postgres://127.0.0.1:22010/postgres"),
    };
    let mut standby = Node::new("standby", 22011);
    base_backup(&standby, &upstream).await;
    let follow = ConfState {
        upstream: upstream.clone(),
        as_primary: false,
        standby: true,
        ..PRIMARY
    };
    create_slot(&primary, "standby").await;
    standby.start(&follow).await;
    let mut standby_state = ProbeState::default();
    let streaming = standby
        .until(&mut standby_state, |seen| {
            let sample = answer(seen)?;
            let receiver = sample.receiver.clone()?;
            (receiver.streams() && seen.signal_file).then_some(sample)
        })
        .await;
    assert!(streaming.in_recovery && streaming.has_restore_command && !streaming.replay_paused);
    assert_eq!(streaming.timeline, Some(Timeline(1)));
    let receiver = streaming.receiver.expect("streams");
    assert_eq!(receiver.sender, Some(("127.0.0.1".into(), 22010)));
    assert_eq!(receiver.slot.as_deref(), Some("standby"));
    check_senders(&primary, &mut state).await;
    check_walsender(&primary, &standby, &upstream).await;
    check_slots(&primary, &mut state).await;
    check_slot_copy(&primary, &mut standby, &follow, &mut standby_state).await;
    check_cut_off(&mut standby, &upstream, &mut standby_state).await;
    check_shutdown(&mut primary, &mut state).await;
}

/// Asserts that `postgresql.conf` has all settings in quotes, and omits those that would prevent a start.
fn check_written(node: &Node) {
    let text = fs::read_to_string(node.data().join("postgresql.conf")).expect("written");
    assert!(text.contains("include 'postgresql.base.conf'\n"), "{text}");
    assert!(
        text.contains("log_line_prefix = 'it''s \\\\ %p '\n"),
        "{text}"
    );
    assert!(text.contains("wal_keep_size = '48MB'\n") && !text.contains("wal_keep_segments"));
    assert!(
        text.contains("autovacuum_max_workers = '1'\n"),
        "clamped: {text}"
    );
    assert!(
        !text.contains("no_such_setting") && !text.contains("log_min_messages"),
        "{text}"
    );
    assert!(node.data().join("postgresql.base.conf").exists());
}

async fn base_backup(standby: &Node, upstream: &Upstream) {
    let conninfo = connect::conninfo(&standby.ctx, upstream, ConninfoKind::Basebackup).await;
    let conninfo = conninfo.expect("conninfo");
    assert!(!conninfo.contains("replsecret"), "{conninfo}");
    let passfile = standby.dir.join("pgpass");
    assert_eq!(
        fs::metadata(&passfile)
            .expect("written")
            .permissions()
            .mode()
            & 0o777,
        0o600
    );
    let output = Command::new(postgres_program("pg_basebackup"))
        .args([
            "-X",
            "stream",
            "--checkpoint=fast",
            "--no-sync",
            "-w",
            "--dbname",
            &conninfo,
        ])
        .arg(format!("--pgdata={}", standby.data().display()))
        .output()
        .expect("run pg_basebackup");
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    fs::write(
        standby.data().join("postgresql.auto.conf"),
        "# kept\nprimary_conninfo = 'host=nowhere'\nwork_mem = '5MB'\n",
    )
    .expect("write");
}

async fn check_senders(primary: &Node, state: &mut ProbeState) {
    let sample = primary
        .until(state, |seen| {
            let sample = answer(seen)?;
            sample
                .wal_senders
                .iter()
                .any(|s| s.streams())
                .then_some(sample)
        })
        .await;
    let sender = sample.wal_senders.first().expect("one");
    assert_eq!(sender.application_name, "standby");
    assert_eq!(sender.usename.as_deref(), Some("repl"));
    assert_eq!(sender.client_addr.as_deref(), Some("127.0.0.1"));
    assert_eq!(sender.sync_state.as_str(), "async");
    let slot = sample
        .slots
        .iter()
        .find(|slot| slot.name == "standby")
        .expect("the slot");
    assert!(slot.active && !slot.logical && !slot.lost);
}

async fn check_walsender(primary: &Node, standby: &Node, upstream: &Upstream) {
    let control = controldata::read(&primary.ctx).await.expect("control data");
    let client = connect::replication(&standby.ctx, upstream, Role::Replication)
        .await
        .expect("remote");
    let answer = client
        .simple_query("IDENTIFY_SYSTEM")
        .await
        .expect("walsender");
    let found = answer.iter().any(|message| match message {
        tokio_postgres::SimpleQueryMessage::Row(row) => {
            row.get(0) == Some(control.system_id.to_string().as_str())
        }
        _ => false,
    });
    assert!(found, "{answer:?}");
    let client = connect::remote(&standby.ctx, upstream, Role::Rewind)
        .await
        .expect("remote");
    let row = client
        .query_one("SHOW statement_timeout", &[])
        .await
        .expect("query");
    assert_eq!(row.get::<_, String>(0), "2s");
}

/// Asserts that a reload stops the WAL receiver when a standby disconnects from its leader (a cut-off), and that only
/// the agent's recovery settings remain in the files.
async fn check_cut_off(standby: &mut Node, upstream: &Upstream, state: &mut ProbeState) {
    let auto = fs::read_to_string(standby.data().join("postgresql.auto.conf")).expect("read");
    assert_eq!(auto, "# kept\nwork_mem = '5MB'\n");
    let cut = ConfState {
        upstream: upstream.clone(),
        as_primary: false,
        standby: true,
        cut_off: true,
        ..PRIMARY
    };
    assert!(
        conf::write(&standby.ctx, &cut)
            .await
            .expect("write")
            .changed
    );
    assert!(
        !conf::write(&standby.ctx, &cut)
            .await
            .expect("write")
            .changed,
        "the same again"
    );
    standby.signal(Signal::SIGHUP);
    let sample = standby
        .until(state, |seen| answer(seen).filter(|s| s.receiver.is_none()))
        .await;
    assert!(!sample.has_restore_command);
    assert_eq!(
        sample.timeline,
        Some(Timeline(1)),
        "known without a receiver"
    );
    assert!(sample.receive_lsn > Lsn::NONE);
    standby.stop(Signal::SIGINT);
}

async fn check_shutdown(primary: &mut Node, state: &mut ProbeState) {
    primary.stop(Signal::SIGINT);
    let seen = primary.sample(state).await;
    assert_eq!((seen.process, &seen.sql), (Process::Gone, &Sql::None));
    let control = seen.control.expect("read");
    assert_eq!(control.state, ControlState::ShutDown);
    assert!(control.rewindable, "wal_log_hints is on");
    let end = control.checkpoint_end.expect("pg_waldump knows");
    assert!(
        end > control.checkpoint && end.bytes_ahead_of(control.checkpoint) < 256,
        "{end}"
    );
}

#[tokio::test]
async fn a_server_that_hangs_or_refuses_logins_is_recognised_in_time() {
    if crate::again::done_as_postgres() {
        return;
    }
    let mut state = ProbeState::default();
    let mut node = started_primary("verdicts", 22020, &mut state).await;
    let client = connect::superuser_to(&node.ctx, None, "test")
        .await
        .expect("connect");
    let query = "SELECT pid FROM pg_stat_activity WHERE application_name = 'Patroni heartbeat'";
    let rows = client.query(query, &[]).await.expect("query");
    let backends: Vec<i32> = rows.iter().map(|row| row.get(0)).collect();
    let backend = *backends.first().expect("the probe's own");

    kill(Pid::from_raw(backend), Signal::SIGSTOP).expect("freeze");
    assert_eq!(sql_of_live_server(&node, &mut state).await, Sql::Silent);
    // The server still accepts other sessions, so the next sample succeeds.
    node.until(&mut state, answer).await;
    kill(Pid::from_raw(backend), Signal::SIGCONT).expect("thaw");

    node.signal(Signal::SIGSTOP);
    assert_eq!(
        sql_of_live_server(&node, &mut ProbeState::default()).await,
        Sql::Silent
    );
    node.signal(Signal::SIGCONT);

    check_pending(&mut node, &mut state).await;
    check_without_effect(&node, &mut state).await;
    check_sync_names(&node, &mut state).await;

    // A smart shutdown waits for the session above and accepts no new one.
    node.signal(Signal::SIGTERM);
    let mut fresh = ProbeState::default();
    node.until(&mut fresh, |seen| {
        (seen.sql == Sql::Rejecting).then_some(())
    })
    .await;
    drop(client);
    drop(state);
    let mut server = node.server.take().expect("runs");
    let started = Instant::now();
    // Do not block this thread: its async tasks must run to finish closing the sessions.
    while server.try_wait().expect("wait").is_none() {
        assert!(
            started.elapsed() < Duration::from_secs(20),
            "{}",
            node.log()
        );
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let seen = node.sample(&mut fresh).await;
    assert_eq!((seen.process, seen.sql), (Process::Gone, Sql::None));
    assert!(matches!(
        connect::superuser(&node.ctx).await,
        Err(postgres::ConnectError::Refused(_))
    ));
}

async fn sql_of_live_server(node: &Node, state: &mut ProbeState) -> Sql {
    let seen = node.sample(state).await;
    assert_eq!(seen.process, Process::Alive { pid: node.pid() });
    seen.sql
}

/// A changed setting that needs a restart is shown with its old and its new value, both with units.
async fn check_pending(node: &mut Node, state: &mut ProbeState) {
    node.configure(|pg| {
        pg.parameters.insert("max_connections".into(), json!(50));
        pg.parameters.insert("shared_buffers".into(), json!("32MB"));
        pg.parameters.insert("work_mem".into(), json!("5MB"));
    });
    assert!(
        conf::write(&node.ctx, &PRIMARY)
            .await
            .expect("write")
            .changed
    );
    state.conf.get_or_insert_default().generation += 1;
    node.signal(Signal::SIGHUP);
    let pending = node
        .until(state, |seen| {
            answer(seen)
                .map(|s| s.pending_restart)
                .filter(|p| p.len() == 2)
        })
        .await;
    let both = |old: &str, new: &str| (old.to_owned(), new.to_owned());
    assert_eq!(pending.get("max_connections"), Some(&both("40", "50")));
    assert_eq!(pending.get("shared_buffers"), Some(&both("16MB", "32MB")));
}

/// `ALTER SYSTEM` has no effect on a setting that comes from the command line, also not after a restart.
async fn check_without_effect(node: &Node, state: &mut ProbeState) {
    let client = connect::superuser(&node.ctx).await.expect("connect");
    let change = |sql: &'static str| client.batch_execute(sql);
    for sql in [
        "ALTER SYSTEM SET max_connections = 90",
        "ALTER SYSTEM SET wal_level = 'replica'",
    ] {
        change(sql).await.expect(sql);
    }
    state.conf.get_or_insert_default().generation += 1;
    node.signal(Signal::SIGHUP);
    node.until(state, |seen| {
        let waits = answer(seen)?.pending_restart;
        let both = ("40".to_owned(), "50".to_owned());
        (waits.get("max_connections") == Some(&both) && !waits.contains_key("wal_level"))
            .then_some(())
    })
    .await;
    change("ALTER SYSTEM RESET ALL").await.expect("reset");
}

async fn check_sync_names(node: &Node, state: &mut ProbeState) {
    let sync = ConfState {
        sync_names: Some("ANY 1 (a,\"b-c\")".into()),
        ..PRIMARY
    };
    conf::write(&node.ctx, &sync).await.expect("write");
    node.signal(Signal::SIGHUP);
    node.until(state, |seen| {
        (answer(seen)?.synchronous_standby_names == "ANY 1 (a,\"b-c\")").then_some(())
    })
    .await;
}

/// A self-signed certificate can be the CA and the server's certificate at once. Another CA is refused. Without a CA,
/// nothing is verified.
#[tokio::test]
async fn a_self_signed_certificate_can_be_its_own_ca() {
    if crate::again::done_as_postgres() {
        return;
    }
    let mut node = Node::new("tls", 22030);
    initdb(&node);
    let cert = node.dir.join("server.crt");
    let key = node.dir.join("server.key");
    for (cert, key) in [
        (&cert, &key),
        (&node.dir.join("other.crt"), &node.dir.join("other.key")),
    ] {
        self_signed(cert, key);
    }
    let (cert_text, key_text) = (
        cert.to_string_lossy().into_owned(),
        key.to_string_lossy().into_owned(),
    );
    node.configure(|pg| {
        pg.parameters.insert("ssl".into(), json!(true));
        pg.parameters
            .insert("ssl_cert_file".into(), json!(cert_text.clone()));
        pg.parameters.insert("ssl_key_file".into(), json!(key_text));
        pg.pg_hba = Some(vec!["hostssl all all 127.0.0.1/32 scram-sha-256".into()]);
        pg.use_unix_socket = false;
    });
    node.start(&PRIMARY).await;
    node.until(&mut ProbeState::default(), answer).await;
    let other = node.dir.join("other.crt").to_string_lossy().into_owned();
    for (mode, root, binding, works) in [
        ("verify-full", Some(&cert_text), "require", true),
        ("verify-ca", Some(&cert_text), "prefer", true),
        ("verify-ca", Some(&other), "prefer", false),
        ("require", None, "prefer", true),
        ("disable", None, "prefer", false),
    ] {
        node.configure(|pg| {
            let mut options = BTreeMap::from([
                ("sslmode".to_owned(), mode.to_owned()),
                ("channel_binding".to_owned(), binding.to_owned()),
            ]);
            options.extend(root.map(|root| ("sslrootcert".to_owned(), root.clone())));
            pg.superuser.options = options;
        });
        let result = connect::superuser(&node.ctx).await;
        assert_eq!(result.is_ok(), works, "{mode} {root:?}: {:?}", result.err());
    }
}

fn self_signed(cert: &Path, key: &Path) {
    let pair = rcgen::KeyPair::generate().expect("key");
    let mut params =
        rcgen::CertificateParams::new(vec!["127.0.0.1".into(), "localhost".into()]).expect("names");
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let made = params.self_signed(&pair).expect("certificate");
    fs::write(cert, made.pem()).expect("write");
    fs::write(key, pair.serialize_pem()).expect("write");
    fs::set_permissions(key, fs::Permissions::from_mode(0o600)).expect("mode");
}
