//! Makes certificates with the program `openssl`, by the commands that manuals show.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// A directory of certificates `NAME.crt` and keys `NAME.key`, removed at the end.
pub struct Pki {
    /// The directory.
    pub dir: PathBuf,
    _scratch: tempfile::TempDir,
}

impl Pki {
    /// An empty directory.
    pub fn new(name: &str) -> Self {
        let scratch = tempfile::TempDir::with_prefix(format!("garden-pki-{name}-"));
        let scratch = scratch.expect("a directory");
        Self {
            dir: scratch.path().to_owned(),
            _scratch: scratch,
        }
    }

    /// Runs `openssl` in the directory and returns whether it succeeded.
    pub fn says(&self, args: &[&str]) -> bool {
        let mut command = Command::new("openssl");
        command.args(args).current_dir(&self.dir);
        command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        command.status().expect("run openssl").success()
    }

    /// Runs `openssl`, which must succeed.
    pub fn openssl(&self, args: &[&str]) {
        assert!(self.says(args), "openssl {args:?}");
    }

    /// The certificate of this name.
    pub fn certificate(&self, name: &str) -> PathBuf {
        self.dir.join(format!("{name}.crt"))
    }

    /// The path of the private key with this name.
    pub fn key(&self, name: &str) -> PathBuf {
        self.dir.join(format!("{name}.key"))
    }

    fn make_key(&self, name: &str, curve: &str) -> String {
        let file = format!("{name}.key");
        let curve = format!("ec_paramgen_curve:{curve}");
        let args = [
            "genpkey",
            "-algorithm",
            "EC",
            "-pkeyopt",
            &curve,
            "-out",
            &file,
        ];
        self.openssl(&args);
        file
    }

    /// `openssl req -x509`: a self-signed certificate, marked as a CA.
    pub fn self_signed(&self, name: &str, host: &str, curve: &str, more: &[&str]) {
        let (key, subject) = (self.make_key(name, curve), format!("/CN={host}"));
        let certificate = format!("{name}.crt");
        let mut args = vec!["req", "-x509", "-new", "-key", &key, "-subj", &subject];
        args.extend(["-days", "30", "-out", &certificate]);
        args.extend(more);
        self.openssl(&args);
    }

    /// `openssl x509 -req`: a certificate signed by `issuer`, which may be the certificate itself. Without `extensions`
    /// it has version 1.
    pub fn issue(&self, name: &str, host: &str, curve: &str, issuer: &str, extensions: &[&str]) {
        let (key, subject) = (self.make_key(name, curve), format!("/CN={host}"));
        let (request, certificate) = (format!("{name}.csr"), format!("{name}.crt"));
        self.openssl(&[
            "req", "-new", "-key", &key, "-subj", &subject, "-out", &request,
        ]);
        let (ca, ca_key) = (format!("{issuer}.crt"), format!("{issuer}.key"));
        // From OpenSSL 3.2 on, only `req -x509v1` still writes version 1.
        let by_req = extensions.is_empty() && req_has_option("-x509v1");
        let mut args = if by_req {
            vec!["req", "-x509v1", "-config", "/dev/null"]
        } else {
            vec!["x509", "-req", "-CAcreateserial"]
        };
        args.extend(["-in", &request, "-days", "30", "-out", &certificate]);
        if issuer == name {
            args.extend([if by_req { "-key" } else { "-signkey" }, &key]);
        } else {
            args.extend(["-CA", &ca, "-CAkey", &ca_key]);
        }
        let file = format!("{name}.ext");
        if !extensions.is_empty() {
            std::fs::write(self.dir.join(&file), extensions.join("\n")).expect("write");
            args.extend(["-extfile", &file]);
        }
        self.openssl(&args);
    }

    /// Joins certificates to a chain in one file.
    pub fn chain(&self, name: &str, parts: &[&str]) {
        let read = |part: &&str| std::fs::read_to_string(self.certificate(part)).expect("read");
        let text: String = parts.iter().map(read).collect();
        std::fs::write(self.certificate(name), text).expect("write");
    }
}

fn req_has_option(option: &str) -> bool {
    let help = Command::new("openssl").args(["req", "-help"]).output();
    let help = help.expect("run openssl");
    String::from_utf8_lossy(&[help.stdout, help.stderr].concat()).contains(option)
}

/// The text of a path.
pub fn text(path: &Path) -> &str {
    path.to_str().expect("the path is text")
}
