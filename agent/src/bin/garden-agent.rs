//! See [`garden_agent::cli`]: this and `gardenctl` are the same program.

fn main() -> std::process::ExitCode {
    garden_agent::cli::main()
}
