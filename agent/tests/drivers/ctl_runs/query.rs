//! Compares the output of `query` from gardenctl and from a released `patronictl`, on a real PostgreSQL.
//! `GARDEN_PATRONICTL_BIN` names `patronictl`; without it, gardenctl is compared with recorded output.

use crate::ctl_support::{Outcome, Stage};
use crate::postgres::{as_postgres, primary};

/// Values that `patronictl` can print in every format.
const EVERYWHERE: &str = r#"
    1::int2 a, 9223372036854775807 b, 1.1::float4 c, 100::float8 d, true e, null f, 'é' g, E'a\'b' h,
    '{"b":1,"a":[1,2.5,null,true,"x"]}'::json i, '{"b":1,"a":[1.0]}'::jsonb j, '5'::json k,
    '{a,NULL,"b c","d\"e"}'::text[] l, '{{1,2},{3,4}}'::int[] m, '{}'::int[] n, '{t,f}'::bool[] o, '{1.5,2}'::float8[] p,
    '{a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11}'::uuid[] q, '10.0.0.1/8'::inet r, '{10.0.0.1}'::inet[] s, '101'::bit(3) t"#;

/// Values that `patronictl` can print in every format except JSON.
const NOT_IN_JSON: &str = "
    '2031-01-05'::date a, '2031-01-05 09:00:00'::timestamp b, '2031-01-05 09:00:00.12+02'::timestamptz c,
    '{2031-01-05}'::date[] d, '{2031-01-05 09:00:01}'::timestamp[] e, 'Infinity'::float8 f, 'NaN'::float8 g, 1e30::float8 h";

/// Values that `patronictl` can print only as text.
const AS_TEXT: &str = "
    1.50 a, 0.00000012 b, '{1.5,NaN}'::numeric[] c, '1 day 02:00'::interval d, '-1 hour'::interval e,
    '1 year 2 mons'::interval f, '{1 day,0}'::interval[] g, '09:00:01.5'::time h, '09:00+02'::timetz i, '{09:00-02:30}'::timetz[] j,
    '[1,5)'::int4range k, '[2031-01-05,)'::daterange l, 'empty'::numrange m";

/// Several statements; only the result of the last one is printed.
const SEVERAL: &str =
    "create temp table t as select '{1,2}'::int[] a; select ';' b; select a from t;";

struct Query<'s> {
    stage: &'s Stage,
    patronictl: Option<String>,
}

impl Query<'_> {
    fn ask(&self, program: &str, format: &str, sql: &str) -> Outcome {
        let args = [
            "query", "demo", "-U", "postgres", "-d", "postgres", "--format", format, "-c", sql,
        ];
        self.stage.run(program, &args, "")
    }

    /// What gardenctl prints, which has to be what `patronictl` prints.
    fn same(&self, format: &str, sql: &str) -> String {
        let ours = self.ask(env!("CARGO_BIN_EXE_gardenctl"), format, sql);
        assert_eq!(ours.code, Some(0), "{ours:?}");
        if let Some(patronictl) = &self.patronictl {
            let theirs = self.ask(patronictl, format, sql);
            assert_eq!(
                ours.stdout, theirs.stdout,
                "{format}: {sql}\n{}",
                theirs.stderr
            );
        }
        ours.stdout
    }
}

#[test]
fn values_are_printed_as_patronictl_prints_them() {
    as_postgres(async {
        // This server has a non-default date style, which the client must override.
        let rules = "postgresql: {pg_hba: ['local all all trust', 'host all all 127.0.0.1/32 trust'], \
                     parameters: {datestyle: 'German, DMY', timezone: UTC}}";
        let server = primary("query", 23760, rules).await;
        let stage = Stage::start().await;
        let record = format!(
            r#"{{"conn_url":"postgres://127.0.0.1:{}/postgres","api_url":"{}","state":"running","role":"primary"}}"#,
            server.port,
            stage.agents.api_url("gd-a")
        );
        stage
            .put(&crate::ctl_support::keys(&[
                ("leader", "gd-a"),
                ("members/gd-a", &record),
            ]))
            .await;
        let query = Query {
            stage: &stage,
            patronictl: std::env::var("GARDEN_PATRONICTL_BIN")
                .ok()
                .filter(|path| !path.is_empty()),
        };
        for format in ["pretty", "tsv", "yaml", "json"] {
            query.same(format, &format!("select {EVERYWHERE}"));
        }
        for format in ["pretty", "tsv", "yaml"] {
            query.same(format, &format!("select {NOT_IN_JSON}"));
        }
        for format in ["pretty", "tsv"] {
            query.same(format, &format!("select {AS_TEXT}"));
        }
        assert_eq!(query.same("json", SEVERAL), "[{\"a\": [1, 2]}]\n");

        // Where `patronictl` fails or prints a memory address, gardenctl prints PostgreSQL's text.
        let gardenctl = env!("CARGO_BIN_EXE_gardenctl");
        let sql = r"select 1.50 a, '1 day'::interval b, '\x00ff'::bytea c, '2031-01-05'::date d";
        let json = query.ask(gardenctl, "json", sql).stdout;
        assert_eq!(
            json,
            "[{\"a\": \"1.50\", \"b\": \"1 day\", \"c\": \"\\\\x00ff\", \"d\": \"2031-01-05\"}]\n"
        );
        let made = query.ask(gardenctl, "tsv", "create table made (a int)");
        assert!(
            made.stdout
                .ends_with("\tERROR, SQLSTATE: no results to fetch\n"),
            "{made:?}"
        );
        assert!(made.stderr.contains("was executed"), "{made:?}");
        assert_eq!(made.code, Some(0), "{made:?}");
        pipes_and_errors(&stage);
    });
}

/// SQL may come from a pipe. An error prints its SQLSTATE on standard output, and its message on standard error.
fn pipes_and_errors(stage: &Stage) {
    let args = ["query", "-U", "postgres", "-d", "postgres", "--file", "-"];
    assert_eq!(stage.gardenctl(&args, "select 7 a").stdout, "a\n7\n");
    let with_mark = stage.gardenctl(&args, "\u{feff}select 7 a\r\n");
    assert_eq!(with_mark.stdout, "a\n7\n");
    let wrong = stage.gardenctl(&args, "selec 7");
    assert!(wrong.stdout.ends_with("SQLSTATE: 42601\n"), "{wrong:?}");
    assert!(wrong.stderr.contains("\"selec\""), "{wrong:?}");
    assert_eq!(wrong.code, Some(1), "{wrong:?}");
    let no_database = stage.gardenctl(&["query", "-d", "absent", "-c", "select 1"], "");
    assert_eq!(no_database.code, Some(1), "{no_database:?}");
    let quoted = stage.gardenctl(&args, "select (chr(27) || '[2J')::int");
    assert!(quoted.stderr.contains(r"\x1b[2J"), "{quoted:?}");
    let broken = "select E'1\\n2\\r' as \"a\nb\", chr(27) || '[8m' c";
    let rows = stage.gardenctl(&args, broken).stdout;
    assert_eq!(rows, "a\\nb\tc\n1\\n2\\r\t\\x1b[8m\n");
    let format = |name| stage.gardenctl(&[&args[..], &["--format", name]].concat(), broken);
    let table = format("pretty").stdout;
    assert_eq!(table.lines().count(), 5, "{table}");
    let exact: serde_json::Value = serde_json::from_str(&format("json").stdout).expect("JSON");
    assert_eq!(exact[0]["a\nb"], "1\n2\r");
}
