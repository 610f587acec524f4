//! `GET /garden/ui`, with another member that records the requests which it gets.

use proto::core::judge::protocol;
use proto::dcs::MemberRecord;
use serde_json::json;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use support::rest::{Server, config, exchange, leader};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

const PAGE: &str = "/garden/ui";
/// Longer than the time for which the status page caches the members' responses.
const EXPIRY: Duration = Duration::from_millis(1200);

/// A streaming standby.
struct Standby {
    url: String,
    paths: Arc<Mutex<Vec<String>>>,
}

impl Standby {
    async fn start(name: &str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("binds");
        let url = format!("http://{}/patroni", listener.local_addr().expect("bound"));
        let document = json!({"rule": "following", "reason": "\"><img src=x>", "status": {
            "state": "running", "role": "replica", "replication_state": "streaming", "timeline": 5,
            "xlog": {"received_location": 100, "replayed_location": 100}, "tags": {"rack": "<img src=y>"},
            "patroni": {"scope": "garden", "name": name},
        }});
        let paths = Arc::new(Mutex::new(Vec::new()));
        let seen = Arc::clone(&paths);
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut request = [0; 2048];
                let length = stream.read(&mut request).await.unwrap_or(0);
                let request = String::from_utf8_lossy(&request[..length]);
                let path = request.split([' ', '?']).nth(1).map(str::to_owned);
                seen.lock().expect("lock").extend(path);
                let response = format!("HTTP/1.0 200 OK\r\n\r\n{document}");
                let _ = stream.write_all(response.as_bytes()).await;
            }
        });
        Self { url, paths }
    }

    fn requests(&self, path: &str) -> usize {
        let paths = self.paths.lock().expect("lock");
        paths.iter().filter(|seen| *seen == path).count()
    }
}

/// Starts the REST server of the leader gd-a. `others` are the name and `api_url` of each other member.
async fn serve(others: &[(&str, &str)]) -> Server {
    let mut records = vec![
        ("leader".to_owned(), "gd-a".to_owned()),
        ("initialize".to_owned(), "1".to_owned()),
    ];
    for (name, url) in others.iter().chain(&[("gd-a", "")]) {
        let record = MemberRecord {
            api_url: Some((*url).to_owned()),
            capabilities: Some(protocol::capabilities()),
            ..MemberRecord::default()
        };
        records.push((format!("members/{name}"), record.to_value()));
    }
    let records: Vec<_> = records.iter().map(|(k, v)| (&**k, &**v)).collect();
    Server::start(config(|_| ()), &records, leader).await
}

#[tokio::test]
async fn untrusted_text_is_escaped_and_only_http_is_linked() {
    let standby = Standby::start("<script>").await;
    let server = serve(&[("<script>", &standby.url), ("gd-c", "javascript://x/%0a1")]).await;
    let page = server.ask("GET", PAGE, None).await.body;
    assert!(page.contains("&#60;script&#62;"), "{page}");
    assert!(page.contains("&#60;img src=y&#62;"), "{page}");
    assert_eq!(page.matches("<script").count(), 1, "only the page's own");
    assert!(!page.contains("<img") && !page.contains("href=\"javascript"));
    let link = format!("href=\"{}\"", standby.url.replace("/patroni", PAGE));
    assert!(page.contains(&link), "{page}");
}

#[tokio::test]
async fn the_page_forbids_foreign_content_also_with_a_policy_in_the_configuration() {
    let extra = ("Content-Security-Policy".into(), "default-src *".into());
    let lax = config(|c| c.restapi.http_extra_headers.extend([extra]));
    let server = Server::start(lax, &[], leader).await;
    let reply = server.ask("GET", PAGE, None).await;
    let policy = reply.header("content-security-policy").expect("a policy");
    assert!(policy.starts_with("default-src 'none'; "), "{policy}");
    assert!(!policy.contains("unsafe") && !policy.contains('*'));
    assert_eq!(reply.header("content-type"), Some("text/html"));
    assert_eq!(reply.header("cache-control"), Some("no-store"));
    assert_eq!(reply.header("x-content-type-options"), Some("nosniff"));
}

#[tokio::test]
async fn a_browser_is_pointed_to_the_page_and_the_health_check_stays_the_same() {
    let server = serve(&[]).await;
    let html = "Accept: text/html,*/*;q=0.8\r\n";
    for code in [200, 503] {
        let check = server.ask_with("GET", "/", "Accept: */*\r\n", None).await;
        let browser = server.ask_with("GET", "/", html, None).await;
        assert_eq!((check.code, check.header("refresh")), (code, None));
        assert_eq!((browser.code, &browser.body), (code, &check.body));
        assert_eq!(browser.header("refresh"), Some("0; url=garden/ui"));
        server.publish(|published| published.leader_until = None);
    }
    for (method, target) in [("GET", "/primary"), ("GET", "/?lag=1"), ("OPTIONS", "/")] {
        let reply = server.ask_with(method, target, html, None).await;
        assert_eq!(reply.header("refresh"), None, "{method} {target}");
    }
}

#[tokio::test]
async fn members_are_asked_only_while_the_page_is_watched_and_journals_only_after_a_change() {
    let standby = Standby::start("gd-b").await;
    let server = serve(&[("gd-b", &standby.url)]).await;
    let asked = || ["/garden", "/garden/journal"].map(|path| standby.requests(path));
    for expected in [[0, 0], [1, 1], [2, 1]] {
        tokio::time::sleep(EXPIRY).await;
        assert_eq!(asked(), expected);
        assert_eq!(server.code("GET", PAGE).await, 200);
    }
    server.etcd.put("leader", "gd-b");
    server.publish(|published| published.view = Some(server.etcd.view()));
    tokio::time::sleep(EXPIRY).await;
    assert_eq!(server.code("GET", PAGE).await, 200);
    assert_eq!(asked(), [4, 2]);
}

#[tokio::test]
async fn concurrent_viewers_share_one_round_of_requests_while_a_member_hangs() {
    let standby = Standby::start("gd-b").await;
    let hanging = TcpListener::bind("127.0.0.1:0").await.expect("binds");
    let url = format!("http://{}/patroni", hanging.local_addr().expect("bound"));
    let server = serve(&[("gd-b", &standby.url), ("gd-c", &url)]).await;
    let (began, mut watchers) = (Instant::now(), tokio::task::JoinSet::new());
    for _ in 0..30 {
        let stream = TcpStream::connect(server.address).await.expect("connects");
        watchers.spawn(exchange(stream, "GET /garden/ui HTTP/1.0\r\n\r\n"));
    }
    for reply in watchers.join_all().await {
        assert!(reply.body.contains("no answer"), "{}", reply.body);
    }
    // A round of requests takes 1 s here, and is cached for 1 s. Only a very busy machine needs a second round.
    let allowed = 1 + began.elapsed().as_secs() as usize / 2;
    assert!((1..=allowed).contains(&standby.requests("/garden")));
}

#[tokio::test]
async fn the_page_works_without_etcd() {
    let standby = Standby::start("gd-b").await;
    let server = serve(&[("gd-b", &standby.url)]).await;
    server.etcd.set_down(true);
    server.publish(|published| published.view = None);
    let page = server.ask("GET", PAGE, None).await.body;
    assert!(
        page.contains("<h1>gd-a") && page.contains(">streaming<"),
        "{page}"
    );
    assert!(!page.contains("class=\"ok\" id=\"verdict\""), "{page}");
    server.publish(|published| published.last_view = None);
    tokio::time::sleep(EXPIRY).await;
    let page = server.ask("GET", PAGE, None).await.body;
    assert!(page.contains("has not reached etcd") && !page.contains("gd-b"));
}

#[tokio::test]
async fn a_page_of_another_site_cannot_change_the_cluster() {
    let extra = (
        "Access-Control-Allow-Origin".into(),
        "https://ops.test".into(),
    );
    let server = Server::start(
        config(|c| c.restapi.http_extra_headers.extend([extra])),
        &[],
        leader,
    )
    .await;
    for (header, code) in [
        ("Origin: https://evil.test\r\n", 403),
        ("Origin: http://x\r\n", 403),
        ("Origin: null\r\n", 403),
        ("Sec-Fetch-Site: cross-site\r\n", 403),
        ("Origin: https://ops.test\r\n", 400),
        ("", 400),
    ] {
        let reply = server
            .ask_with("POST", "/restart", header, Some(r#"{"<script>": 1}"#))
            .await;
        assert_eq!(reply.code, code, "{header}");
        assert_eq!(
            reply.header("content-security-policy"),
            (code == 400).then_some("default-src 'none'; sandbox")
        );
    }
}
