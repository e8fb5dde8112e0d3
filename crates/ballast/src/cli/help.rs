//! Lays out the help pages: a heading for global options, a separate list of the commands for pods, and examples.

use clap::Command;

const EXAMPLES: &str = include_str!("examples.txt");
const EXAMPLES_PER_PAGE: usize = 3;
const POD_COMMANDS: [&str; 8] =
    ["operator", "provisioner", "csi", "ndm", "crds", "check", "uninstall-check", "uninstall-clean"];

/// Lays out the page of the command at `path`.
pub(super) fn install(mut command: Command, path: &str) -> Command {
    let style = *command.get_styles().get_header();
    let mut pods = Vec::new();
    if path == "ballast" {
        // clap has only one list of subcommands, so these are hidden from it and listed below.
        command = command.mut_subcommands(|subcommand| {
            if !POD_COMMANDS.contains(&subcommand.get_name()) {
                return subcommand;
            }
            let about = subcommand.get_about().map(ToString::to_string).unwrap_or_default();
            pods.push(format!("  {:<15}  {about}", subcommand.get_name()));
            subcommand.hide(true)
        });
    }
    let mut sections = Vec::new();
    if !pods.is_empty() {
        sections.push(format!("{style}Commands for pods and Helm hooks:{style:#}\n{}", pods.join("\n")));
    }
    let shown: Vec<String> = examples(path).iter().map(|(comment, line)| format!("  {comment}\n  {line}")).collect();
    sections.push(format!("{style}Examples:{style:#}\n{}", shown.join("\n\n")));
    command
        .after_help(sections.join("\n\n"))
        .mut_args(|argument| if argument.is_global_set() { argument.help_heading("Global options") } else { argument })
}

/// The comment and the command line of each example on a page.
fn examples(path: &str) -> Vec<(&'static str, &'static str)> {
    let belongs = |line: &str| line.strip_prefix(path).is_some_and(|rest| rest.is_empty() || rest.starts_with(' '));
    let pairs = EXAMPLES.lines().zip(EXAMPLES.lines().skip(1));
    pairs.filter(|&(_, line)| belongs(line)).take(EXAMPLES_PER_PAGE).collect()
}

#[cfg(all(test, feature = "kubernetes"))]
mod tests {
    use super::*;
    use crate::cli::kubectl::Plugin;
    use crate::cli::{Cli, command, path};

    /// Parses an example, and returns the path of its command.
    fn parse(line: &str) -> String {
        let (root, line) = match line.strip_prefix("kubectl ") {
            Some(rest) => (command::<Plugin>(), rest),
            None => (command::<Cli>(), line),
        };
        // Every other part is inside single quotes.
        let parts = line.split('\'').zip([false, true].into_iter().cycle());
        let words =
            parts.flat_map(|(part, quoted)| if quoted { vec![part] } else { part.split_whitespace().collect() });
        let name = path::root(&root);
        let matches = root.try_get_matches_from(words.take_while(|word| *word != ">")).expect(line);
        path::selected(name, &matches).0
    }

    fn check_page(page: Command, path: &str) -> Command {
        assert!(!examples(path).is_empty(), "add an example of `{path}` to examples.txt");
        let help = page.get_after_help().expect(path).to_string();
        for (comment, line) in examples(path) {
            assert!(comment.starts_with("# "), "`{line}` has no comment");
            assert!(help.contains(line) && line.len() <= 98, "`{line}` is missing, or would be wrapped");
            assert!(parse(line).starts_with(path), "`{line}` does not run `{path}`");
        }
        page
    }

    #[test]
    fn every_help_page_has_an_example_of_its_command_that_parses() {
        path::visit(command::<Cli>(), "ballast", check_page);
        path::visit(command::<Plugin>(), "kubectl ballast", check_page);
    }
}
