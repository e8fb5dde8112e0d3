//! Headless Chromium, driven through chromedriver's WebDriver protocol on loopback.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use ballast_tests::process::{self, Signal, WAIT_TIMEOUT};
use ballast_tests::{scratch, tools};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::background::Background;

/// No name resolves, and Chromium's own network services are off. With a pipe it ends when chromedriver does.
const FLAGS: [&str; 12] = [
    "--headless=new",
    "--remote-debugging-pipe",
    "--disable-gpu",
    "--hide-scrollbars",
    "--disable-dev-shm-usage",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-domain-reliability",
    "--disable-sync",
    "--no-first-run",
    "--no-proxy-server",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
];

pub(crate) fn missing() -> Option<String> {
    tools::missing(&["chromium", "chromedriver"])
}

/// The directory for screenshots, if they are wanted.
pub(crate) fn screenshots() -> Option<PathBuf> {
    std::env::var_os("BALLAST_SCREENSHOTS").map(PathBuf::from)
}

/// A browser with one page. Ended when dropped.
pub(crate) struct Browser {
    port: u16,
    /// `/session/ID`
    session: String,
    url: String,
    _driver: Background,
    home: TempDir,
}

impl Browser {
    pub(crate) fn open(url: &str) -> Result<Self> {
        let home = scratch::directory()?;
        let mut command = process::bound("chromedriver");
        command.arg("--port=0").env("HOME", home.path());
        let driver = Background::start(command, home.path().join("chromedriver.log"))?;
        let port = driver.wait_line("started successfully on port ")?.trim_end_matches('.').parse()?;
        let mut browser = Self { port, session: "/session".to_owned(), url: url.to_owned(), _driver: driver, home };

        let mut flags = FLAGS.map(String::from).to_vec();
        flags.push(format!("--user-data-dir={}", browser.home.path().join("profile").display()));
        // Chromium's sandbox does not support root.
        flags.extend(tools::not_root().is_none().then(|| "--no-sandbox".to_owned()));
        let capabilities = json!({
            "goog:chromeOptions": {"binary": tools::find("chromium"), "args": flags},
            "goog:loggingPrefs": {"browser": "ALL", "performance": "ALL"},
        });
        let created = browser.post("", json!({"capabilities": {"alwaysMatch": capabilities}}))?;
        browser.session = format!("/session/{}", created["sessionId"].as_str().context("no session id")?);
        browser.resize(1200, 900)?;
        // Drops what the browser's own start page has logged.
        browser.post("/url", json!({"url": "about:blank"}))?;
        browser.log("performance")?;
        browser.log("browser")?;
        browser.post("/url", json!({"url": url}))?;
        Ok(browser)
    }

    fn request(&self, method: &str, path: &str, body: &str) -> Result<Value> {
        let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, self.port))?;
        stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
        let head = format!("Host: 127.0.0.1\r\nContent-Type: application/json\r\nContent-Length: {}", body.len());
        stream.write_all(format!("{method} {}{path} HTTP/1.1\r\n{head}\r\n\r\n{body}", self.session).as_bytes())?;
        let mut reader = BufReader::new(stream);
        let head: Vec<_> = reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
        let length =
            head.iter().find_map(|line| line.to_lowercase().strip_prefix("content-length:")?.trim().parse().ok());
        let length = length.with_context(|| format!("no response from chromedriver to {method} {path}"))?;
        let mut response: Value = serde_json::from_reader(reader.take(length))?;
        ensure!(head[0].contains(" 200 "), "{method} {path}: {}", response["value"]["message"]);
        Ok(response["value"].take())
    }

    fn post(&self, path: &str, body: Value) -> Result<Value> {
        self.request("POST", path, &body.to_string())
    }

    fn log(&self, kind: &str) -> Result<Vec<Value>> {
        Ok(serde_json::from_value(self.post("/se/log", json!({"type": kind}))?)?)
    }

    /// Runs the body of a function in the page.
    pub(crate) fn run(&self, script: &str, arguments: &[&str]) -> Result<Value> {
        self.post("/execute/sync", json!({"script": script, "args": arguments}))
    }

    /// The text of each element that matches a CSS selector.
    pub(crate) fn texts(&self, selector: &str) -> Result<Vec<String>> {
        let script = "return [...document.querySelectorAll(arguments[0])].map((element) => element.textContent)";
        Ok(serde_json::from_value(self.run(script, &[selector])?)?)
    }

    /// Waits until the texts of the elements that match `selector` satisfy `condition`.
    pub(crate) fn wait(&self, selector: &str, condition: impl Fn(&[String]) -> bool) -> Result<()> {
        let reached = process::wait_until(WAIT_TIMEOUT, || self.texts(selector).is_ok_and(|texts| condition(&texts)));
        ensure!(
            reached,
            "timed out waiting for {selector}, which has {:?}\npage: {}\nconsole: {:?}",
            self.texts(selector)?,
            self.run("return document.body.innerText", &[])?,
            self.log("browser")?
        );
        Ok(())
    }

    /// Waits until an element that matches `selector` contains `text`.
    pub(crate) fn wait_text(&self, selector: &str, text: &str) -> Result<()> {
        self.wait(selector, |texts| texts.iter().any(|one| one.contains(text))).with_context(|| format!("no '{text}'"))
    }

    /// Opens a section through the navigation.
    pub(crate) fn go(&self, section: &str) -> Result<()> {
        let link = format!("nav a[href='#/{section}']");
        self.run("document.querySelector(arguments[0]).click()", &[&link])?;
        self.wait(&format!("{link}[aria-current]"), |found| !found.is_empty())
    }

    /// Presses a key for each character.
    pub(crate) fn press(&self, keys: &str) -> Result<()> {
        let presses = keys.chars().flat_map(|key| ["keyDown", "keyUp"].map(|kind| json!({"type": kind, "value": key})));
        let keyboard = json!({"type": "key", "id": "keyboard", "actions": presses.collect::<Vec<_>>()});
        self.post("/actions", json!({"actions": [keyboard]})).map(drop)
    }

    pub(crate) fn resize(&self, width: u32, height: u32) -> Result<()> {
        let size = json!({"width": width, "height": height, "deviceScaleFactor": 1, "mobile": false});
        self.post("/goog/cdp/execute", json!({"cmd": "Emulation.setDeviceMetricsOverride", "params": size})).map(drop)
    }

    /// Saves the whole page as `NAME.png` if [`screenshots`] are wanted.
    pub(crate) fn screenshot(&self, name: &str) -> Result<()> {
        let Some(directory) = screenshots() else { return Ok(()) };
        let size =
            "return {x: 0, y: 0, width: innerWidth, height: Math.min(document.body.scrollHeight, 2000), scale: 1}";
        let params = json!({"captureBeyondViewport": true, "clip": self.run(size, &[])?});
        let image = self.post("/goog/cdp/execute", json!({"cmd": "Page.captureScreenshot", "params": params}))?;
        let bytes = self.run(
            "return [...atob(arguments[0])].map((byte) => byte.charCodeAt(0))",
            &[image["data"].as_str().context("no image")?],
        )?;
        fs::create_dir_all(&directory)?;
        Ok(fs::write(directory.join(format!("{name}.png")), serde_json::from_value::<Vec<u8>>(bytes)?)?)
    }

    /// Checks that the page has requested nothing outside its origin, and that the console has no error.
    /// A violation of the content security policy would be one.
    pub(crate) fn expect_clean(&self) -> Result<()> {
        let mut urls = Vec::new();
        for entry in self.log("performance")? {
            let event: Value = serde_json::from_str(entry["message"].as_str().context("no message")?)?;
            if event["message"]["method"] == "Network.requestWillBeSent" {
                urls.extend(event["message"]["params"]["request"]["url"].as_str().map(str::to_owned));
            }
        }
        ensure!(urls.iter().any(|url| url.ends_with("/api/state")), "requests are not being logged: {urls:?}");
        urls.retain(|url| !url.starts_with(&self.url));
        ensure!(urls.is_empty(), "requests left the origin: {urls:?}");
        let console = self.log("browser")?;
        ensure!(console.iter().all(|entry| entry["level"] != "SEVERE"), "the console has errors: {console:?}");
        Ok(())
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        let _closed = self.request("DELETE", "", "");
        // The profile is removed next, so nothing may write to it any more.
        process::wait_until(WAIT_TIMEOUT, || {
            let left = process::mentioning(self.home.path());
            left.iter().for_each(|&pid| process::signal(pid, Signal::KILL));
            left.is_empty()
        });
    }
}
