//! Enums for words that another program or version writes.

/// Defines an enum that is stored and served as its word. A word that is not listed keeps its spelling.
macro_rules! open_words {
    ($(#[$doc:meta])* $name:ident { $($(#[$about:meta])* $variant:ident = $text:literal,)+ }) => {
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
        #[serde(from = "String", into = "String")]
        pub enum $name {
            $($(#[$about])* $variant,)+
            /// A word of another version; empty if there was none.
            Unknown(String),
        }

        impl $name {
            /// The word.
            pub fn as_str(&self) -> &str {
                match self { $(Self::$variant => $text,)+ Self::Unknown(word) => word.as_str() }
            }
        }

        impl Default for $name {
            fn default() -> Self {
                Self::Unknown(String::new())
            }
        }

        impl From<&str> for $name {
            fn from(word: &str) -> Self {
                match word { $($text => Self::$variant,)+ _ => Self::Unknown(word.to_owned()) }
            }
        }

        impl From<String> for $name {
            fn from(word: String) -> Self {
                Self::from(word.as_str())
            }
        }

        impl From<$name> for String {
            fn from(word: $name) -> Self {
                word.as_str().to_owned()
            }
        }
    };
}

pub(crate) use open_words;

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    open_words! {
        /// An example.
        State {
            /// Its only known word.
            Known = "a word",
        }
    }

    #[test]
    fn known_and_unknown_words_keep_their_spelling() {
        for word in ["a word", "A word", "another", ""] {
            let state: State = from_value(json!(word)).expect("any word");
            assert_eq!(state == State::Known, word == "a word");
            assert_eq!(json!(state), json!(word));
        }
        assert_eq!(json!(State::default()), json!(""));
    }
}
