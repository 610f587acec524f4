//! Comparisons with the released Patroni: `./deploy/test --long patroni`.

mod same_output;
mod validate_same;

/// The path of the released program that this variable names.
fn released(variable: &str) -> String {
    std::env::var(variable)
        .unwrap_or_else(|_| panic!("{variable} is not set: run ./deploy/test --long patroni"))
}
