//! See [`garden_agent::cli`]: this and `garden-agent` are the same program.

fn main() -> std::process::ExitCode {
    garden_agent::cli::main()
}
