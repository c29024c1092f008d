//! Generates the manual page and the shell completion scripts that packages install.
//!
//! Both come from the definition of the command line, so they cannot name flags that do not exist.

use clap::Command;
use clap_complete::Shell;
use std::io::Write;

/// Writes the manual page.
pub fn manual(command: Command, out: &mut dyn Write) -> std::io::Result<()> {
    clap_mangen::Man::new(command).render(out)
}

/// Writes the completions of `shell`.
pub fn completions(mut command: Command, shell: Shell, out: &mut dyn Write) -> std::io::Result<()> {
    let mut text = Vec::new();
    clap_complete::generate(shell, &mut command, "larder", &mut text);
    out.write_all(&text)
}
