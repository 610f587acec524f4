//! Finds out which shared libraries are not installed on this member.

use crate::postgres::connect;
use crate::postgres::context::PgContext;
use garden_client::disk;
use garden_client::postgres::ConnectError;
use std::path::{Path, PathBuf};

const WHERE: &str = "SELECT setting, pg_catalog.current_setting('dynamic_library_path') \
    FROM pg_catalog.pg_config WHERE name = 'PKGLIBDIR'";

/// The names in `list` for which the local PostgreSQL would find no file. `list` is the value of a parameter such as
/// `shared_preload_libraries`.
pub async fn missing(ctx: &PgContext, list: &str) -> Result<Vec<String>, ConnectError> {
    if list.trim().is_empty() {
        return Ok(Vec::new());
    }
    let failed = |err: tokio_postgres::Error| connect::classify(&err);
    let client = connect::superuser(ctx).await?;
    let row = client.query_one(WHERE, &[]).await.map_err(failed)?;
    let places = Places {
        libdir: row.try_get(0).map_err(failed)?,
        search_path: row.try_get(1).map_err(failed)?,
        data_dir: ctx.data_dir(),
    };
    let list = list.to_owned();
    let found = disk::on_disk(move || places.missing(&list, Path::is_file)).await;
    found.ok_or_else(|| ConnectError::Silent(String::from("its disk does not respond")))
}

/// Where PostgreSQL looks for a library (PostgreSQL documentation, "Dynamic Loading").
struct Places {
    libdir: String,
    search_path: String,
    data_dir: PathBuf,
}

impl Places {
    fn missing(&self, list: &str, exists: impl Fn(&Path) -> bool) -> Vec<String> {
        let names = list.split(',').map(|name| name.trim().trim_matches('"'));
        let absent = |name: &&str| !self.files(name).iter().any(|file| exists(file));
        let names = names.filter(|name| !name.is_empty()).filter(absent);
        names.map(str::to_owned).collect()
    }

    fn files(&self, name: &str) -> Vec<PathBuf> {
        let mut stems = vec![name.to_owned()];
        if !name.contains('/') {
            let dirs = self.search_path.split(':');
            stems.extend(dirs.map(|dir| format!("{dir}/{name}")));
        }
        let file = |path: String| self.data_dir.join(path.replace("$libdir", &self.libdir));
        let both = |stem: String| [format!("{stem}.so"), stem];
        stems.into_iter().flat_map(both).map(file).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_library_is_found_in_each_form_that_postgres_accepts() {
        let places = Places {
            libdir: "/lib/pg".into(),
            search_path: "/opt/ext:$libdir".into(),
            data_dir: "/data".into(),
        };
        let installed = ["/lib/pg/a.so", "/opt/ext/b.so", "/srv/c.so"];
        let exists = |file: &Path| installed.iter().any(|known| file == Path::new(known));
        let list = "a, \"b\",$libdir/a,a.so,/srv/c, pgaudit,$libdir/b,";
        assert_eq!(places.missing(list, exists), ["pgaudit", "$libdir/b"]);
    }
}
