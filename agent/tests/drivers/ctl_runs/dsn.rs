//! The connection strings of `gardenctl dsn`.

use crate::ctl_support::Stage;
use expect_test::expect;

#[tokio::test]
async fn each_driver_gets_its_own_form_with_limits_above_the_patience() {
    let stage = Stage::start().await;
    let v6 = r#"{"conn_url":"postgres://[::1]:5433/postgres","state":"running"}"#;
    let patient = r#"{"garden":{"patience":"12500ms"}}"#;
    let mut printed = String::new();
    for (config, options) in [
        ("{}", "--all-hosts"),
        ("{}", "--driver libpq"),
        ("{}", "--driver sqlalchemy"),
        ("{}", "--driver jdbc"),
        ("{}", "--driver go"),
        ("{}", "--driver postgres.js"),
        (patient, "--driver psycopg --role replica"),
        (patient, "--driver jdbc --role replica"),
    ] {
        let keys = stage.usual_but(&[("config", config), ("members/gd-c", v6)]);
        stage.put(&keys).await;
        let args = Vec::from_iter(["dsn"].into_iter().chain(options.split(' ')));
        let outcome = stage.gardenctl(&args, "");
        let has_note = outcome.stderr.contains("Note:");
        assert_eq!(has_note, options != "--all-hosts", "{outcome:?}");
        printed += &outcome.stdout;
    }
    expect![[r#"
        host=192.0.2.11,192.0.2.12,::1 port=5432,5432,5433 target_session_attrs=read-write connect_timeout=2
        host=192.0.2.11,192.0.2.12,::1 port=5432,5432,5433 target_session_attrs=read-write connect_timeout=2 tcp_user_timeout=6000 keepalives_idle=2 keepalives_interval=1
        postgresql+psycopg:///?host=192.0.2.11,192.0.2.12,::1&port=5432,5432,5433&target_session_attrs=read-write&connect_timeout=2&tcp_user_timeout=6000&keepalives_idle=2&keepalives_interval=1
        jdbc:postgresql://192.0.2.11:5432,192.0.2.12:5432,[::1]:5433/?targetServerType=primary&connectTimeout=2&socketTimeout=10
        host=192.0.2.11,192.0.2.12,::1 port=5432,5432,5433 target_session_attrs=read-write connect_timeout=2
        postgres://192.0.2.11:5432,192.0.2.12:5432,[::1]:5433/?target_session_attrs=read-write&connect_timeout=2
        host=192.0.2.11,192.0.2.12,::1 port=5432,5432,5433 target_session_attrs=standby connect_timeout=2 tcp_user_timeout=15000 keepalives_idle=2 keepalives_interval=1
        jdbc:postgresql://192.0.2.11:5432,192.0.2.12:5432,[::1]:5433/?targetServerType=secondary&connectTimeout=2&socketTimeout=15
    "#]]
    .assert_eq(&printed);
}

#[tokio::test]
async fn a_driver_that_cannot_use_a_list_of_hosts_is_sent_to_haproxy() {
    let stage = Stage::start().await;
    stage.put(&stage.usual()).await;
    for driver in ["asyncpg", "node-postgres", "prisma"] {
        let outcome = stage.gardenctl(&["dsn", "--driver", driver], "");
        assert_eq!((outcome.code, outcome.stdout.as_str()), (Some(1), ""));
        assert!(outcome.stderr.contains("HAProxy"), "{outcome:?}");
    }
}
