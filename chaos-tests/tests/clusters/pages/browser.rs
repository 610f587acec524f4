//! A headless Chromium, driven through chromedriver.

use anyhow::{Context, Result, ensure};
use base64::Engine;
use chaos_tests::process::{self, Launch, Process};
use chaos_tests::steps::SETTLE_LIMIT;
use chaos_tests::{Cluster, wait};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Each test has a network of its own, so the port is free.
const PORT: u16 = 9515;

/// Its processes run in the directory of the cluster, and end with it.
pub struct Browser {
    _driver: Process,
    session: String,
}

/// One WebDriver command. chromedriver refuses HTTP/1.0, which the client of the harness speaks.
fn post(path: &str, body: &Value) -> Result<Value> {
    let mut curl = Command::new("curl");
    curl.args(["-sS", "--noproxy", "*", "-m", "120", "--json", "@-"]);
    curl.arg(format!("http://127.0.0.1:{PORT}/{path}"));
    let mut response: Value = serde_json::from_slice(&process::tool(curl, &body.to_string())?)?;
    let value = response["value"].take();
    ensure!(value.get("error").is_none(), "{path}: {}", value["message"]);
    Ok(value)
}

impl Browser {
    pub async fn start(cluster: &Cluster) -> Result<Self> {
        let home = cluster.dir().join("browser");
        std::fs::create_dir(&home)?;
        let driver = Process::spawn(&Launch {
            program: Path::new("/usr/bin/chromedriver"),
            args: vec![format!("--port={PORT}").into()],
            env: BTreeMap::from([("HOME".to_owned(), home.display().to_string())]),
            cwd: &home,
            log: &home.join("log"),
            user: None,
            network: None,
        })?;
        // Chromium's sandbox refuses to start as root.
        let profile = format!("--user-data-dir={}/profile", home.display());
        let options = json!({"capabilities": {"alwaysMatch": {
            "goog:chromeOptions": {"args": ["--headless", "--no-sandbox", "--disable-gpu", "--hide-scrollbars", profile]},
            "goog:loggingPrefs": {"browser": "ALL"},
        }}});
        let created = wait::until("chromedriver", SETTLE_LIMIT, || async {
            post("session", &options).map_err(|error| format!("{error:#}"))
        });
        let created = created.await?;
        let id = created["sessionId"].as_str().context("a session")?;
        Ok(Self {
            _driver: driver,
            session: format!("session/{id}"),
        })
    }

    pub fn command(&self, path: &str, body: &Value) -> Result<Value> {
        post(&format!("{}/{path}", self.session), body)
    }

    pub fn devtools(&self, command: &str, params: &Value) -> Result<Value> {
        self.command(
            "goog/cdp/execute",
            &json!({"cmd": command, "params": params}),
        )
    }

    pub fn open(&self, port: u16, path: &str) -> Result<()> {
        let url = format!("http://127.0.0.1:{port}{path}");
        self.command("url", &json!({ "url": url })).map(drop)
    }

    pub fn evaluate(&self, expression: &str) -> Result<Value> {
        let script = json!({"script": format!("return {expression}"), "args": []});
        self.command("execute/sync", &script)
    }

    /// Waits until a JavaScript expression is true.
    pub async fn until(&self, condition: &str) -> Result<()> {
        wait::until(condition, SETTLE_LIMIT, || async {
            match self.evaluate(condition) {
                Ok(Value::Bool(true)) => Ok(()),
                _ => Err(format!("{:?}", self.evaluate("document.body.innerText"))),
            }
        })
        .await
    }

    /// Waits until the element of this selector shows the text.
    pub async fn shows(&self, selector: &str, text: &str) -> Result<()> {
        let (selector, text) = (json!(selector), json!(text));
        self.until(&format!(
            "document.querySelector({selector}).innerText.includes({text})"
        ))
        .await
    }

    /// Takes a screenshot of the whole page, and saves it if `GARDEN_SCREENSHOTS` names a directory.
    ///
    /// # Errors
    /// When the page is wider than the window, or its Content-Security-Policy has blocked something.
    pub fn screenshot(&self, name: &str, width: u32, scheme: &str) -> Result<()> {
        let media = json!({"features": [{"name": "prefers-color-scheme", "value": scheme}]});
        self.devtools("Emulation.setEmulatedMedia", &media)?;
        let resize = |height: Value| {
            let size =
                json!({"width": width, "height": height, "deviceScaleFactor": 1, "mobile": false});
            self.devtools("Emulation.setDeviceMetricsOverride", &size)
        };
        resize(json!(300))?;
        resize(self.evaluate("document.documentElement.scrollHeight")?)?;
        let image = self.devtools("Page.captureScreenshot", &json!({}))?;
        let image = image["data"].as_str().context("an image")?;
        if let Some(dir) = std::env::var_os("GARDEN_SCREENSHOTS").map(PathBuf::from) {
            std::fs::create_dir_all(&dir)?;
            let png = base64::engine::general_purpose::STANDARD.decode(image)?;
            std::fs::write(dir.join(format!("{name}.png")), png)?;
        }
        let needed = self.evaluate("document.documentElement.scrollWidth")?;
        ensure!(needed == width, "{name} is {needed} pixels wide");
        let log = self
            .command("se/log", &json!({"type": "browser"}))?
            .to_string();
        ensure!(!log.contains("Content Security Policy"), "{name}: {log}");
        Ok(())
    }
}
