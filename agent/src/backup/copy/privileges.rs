//! Ends a dump with exactly the privileges that its table had. `pg_dump` writes only grants, and `CREATE TABLE` adds the
//! default privileges of the database, which the owner may have revoked.
//!
//! The worst case: the table lacks a default privilege that was introduced after the copy's time.

use crate::backup::recovery::Programs;
use crate::postgres::tool::Tool;
use anyhow::Result;
use garden_backup::copy::Table;
use garden_config::layout::with_suffix;
use std::fs::{self, OpenOptions};
use std::io::Write;
use std::path::Path;
use tokio_postgres::Client;

/// Makes a statement that leaves these tables and their sequences to their owners alone, as `pg_dump` assumes it.
const RESET: &str = "SELECT format('DO %L;', format($body$
DECLARE
    relation record;
    grantee oid;
BEGIN
    FOR relation IN SELECT oid::pg_catalog.regclass AS name, relowner::pg_catalog.regrole AS owner, relacl
        FROM pg_catalog.pg_class WHERE oid = ANY (%L::pg_catalog.regclass[]) AND relacl IS NOT NULL
    LOOP
        FOR grantee IN SELECT DISTINCT acl.grantee FROM pg_catalog.aclexplode(relation.relacl) acl LOOP
            EXECUTE pg_catalog.format('REVOKE ALL ON %%s FROM %%s CASCADE', relation.name,
                CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::pg_catalog.regrole::text END);
        END LOOP;
        EXECUTE pg_catalog.format('GRANT ALL ON %%s TO %%s', relation.name, relation.owner);
    END LOOP;
END$body$, array_agg(oid::regclass::text)))
FROM pg_class WHERE oid = ANY ($1::text[]::regclass[]) OR relkind = 'S' AND oid IN (
    SELECT objid FROM pg_depend WHERE classid = 'pg_class'::regclass AND refclassid = classid
    AND refobjid = ANY ($1::text[]::regclass[]) AND deptype IN ('a', 'i'))";

/// Appends the privileges to `file`, which has none. `dump` is `pg_dump` for these tables, without an output.
pub(super) async fn append(
    programs: &Programs,
    client: &Client,
    (dump, tables): (Tool, &[Table]),
    file: &Path,
) -> Result<()> {
    let [archive, list, grants] = ["archive", "list", "grants"].map(|it| with_suffix(file, it));
    let written = async {
        programs
            .run(dump.arg("--schema-only").arg("-Fc").arg("-f").arg(&archive))
            .await?;
        programs
            .run(
                programs
                    .tool("pg_restore", &["--list", "-f"])
                    .arg(&list)
                    .arg(&archive),
            )
            .await?;
        // An entry is `ID; CATALOG OID TYPE NAME`, and the name may be in any encoding.
        let entries = fs::read(&list)?;
        let is_grant = |line: &&[u8]| {
            line.first() != Some(&b';') && line.split(|it| *it == b' ').nth(3) == Some(b"ACL")
        };
        let lines = entries.split_inclusive(|it| *it == b'\n');
        fs::write(&list, Vec::from_iter(lines.filter(is_grant)).concat())?;
        let script = programs.tool("pg_restore", &["-f"]).arg(&grants);
        programs
            .run(script.arg("-L").arg(&list).arg(&archive))
            .await?;
        let names = Vec::from_iter(tables.iter().map(Table::quoted));
        let reset: String = client.query_one(RESET, &[&names]).await?.try_get(0)?;
        let mut output = OpenOptions::new().append(true).open(file)?;
        writeln!(
            output,
            "-- Removes the default privileges that the new relations have got.\n{reset}\n"
        )?;
        Ok(output.write_all(&fs::read(&grants)?)?)
    };
    let written = written.await;
    for scratch in [&archive, &list, &grants] {
        crate::postgres::pgdata::remove_durably(scratch)?;
    }
    written
}
