//! The program under its other names, without a cluster.
#![cfg(feature = "kubernetes")]

use std::net::TcpListener;
use std::process::{Command, Stdio};

/// Runs the program through a link called `name`. Returns its success, and all that it printed.
fn run(name: &str, args: &[&str], kubeconfig: &str) -> (bool, String) {
    let dir = tempfile::tempdir().expect("a directory");
    let (link, config) = (dir.path().join(name), dir.path().join("kubeconfig"));
    std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_ballast"), &link).expect("a link");
    std::fs::write(&config, kubeconfig).expect("a file");
    let mut command = Command::new(link);
    command.args(args).env_clear().env("KUBECONFIG", config).current_dir(dir.path()).stdin(Stdio::null());
    let output = command.output().expect("the program runs");
    (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).expect("text"))
}

#[test]
fn the_name_selects_the_plugin() {
    let (good, help) = run("kubectl-ballast", &["--help"], "");
    assert!(good && help.contains("Usage: kubectl ballast") && help.contains("support-bundle"), "{help}");
    assert!(help.starts_with("Inspect Ballast") && !help.contains("tls-dir"), "{help}");
    let (good, help) = run("ballast", &["kubectl", "--help"], "");
    assert!(good && help.contains("Usage: ballast kubectl") && help.contains("dashboard"), "{help}");
}

#[test]
fn bad_input_is_explained() {
    // This server accepts connections and never responds.
    let server = TcpListener::bind("127.0.0.1:0").unwrap();
    let config = format!(
        "current-context: a\nclusters: [{{name: a, cluster: {{server: 'http://{}'}}}}]\n\
         contexts: [{{name: a, context: {{cluster: a, user: a}}}}]\nusers: [{{name: a, user: {{}}}}]\n",
        server.local_addr().unwrap()
    );
    for (args, expected) in [
        (&["status", "--request-timeout", "1s"][..], "did not respond within 1 s"),
        (&["status", "--context", "b\x1b[2J"], r"b\u{1b}[2J"),
        (&["--kubeconfig", "missing", "pools"], "cannot use the kubeconfig"),
        (&["volumes", "-n", "../x"], "lower-case letters"),
        (&["top", "--interval", "0"], "from 1s to 60m"),
    ] {
        let (good, said) = run("kubectl-ballast", args, &config);
        assert!(!good && said.contains(expected) && !said.contains('\x1b'), "{said}");
    }
}

#[test]
fn completions() {
    for (words, expected) in [
        (&["d"][..], "disks\ndescribe\ndoctor\ndashboard\n:4\n"),
        (&["-n", "pools", "describe", "v"], "volume\n:4\n"),
        (&["top", "--all"], "--all-namespaces\n:4\n"),
        (&["status", "-o", ""], "table\njson\n:4\n"),
    ] {
        assert_eq!(run("kubectl_complete-ballast", words, ""), (true, expected.to_owned()));
    }
    for shell in ["bash", "zsh", "fish"] {
        let (good, script) = run("ballast", &["completions", shell], "");
        assert!(good && script.contains("support-bundle") && script.contains("data-dir"), "{shell}");
    }
}

#[test]
fn help_lists_global_options_and_commands_for_pods_apart() {
    for (name, args, heading, entry) in [
        ("ballast", &["-h"][..], "Commands for pods and Helm hooks:", "\n  operator "),
        ("ballast", &["volume", "revert", "--help"], "Global options:", "--tls-dir"),
        ("kubectl-ballast", &["top", "-h"], "Global options:", "--kubeconfig"),
        ("kubectl-ballast", &["top", "--help"], "Examples:", "kubectl ballast top -A"),
    ] {
        let (_, help) = run(name, args, "");
        let (before, after) = help.split_once(heading).expect(heading);
        assert!(!before.contains(entry) && after.contains(entry), "{help}");
    }
}
