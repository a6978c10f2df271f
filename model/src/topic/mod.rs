//! MQTT topics: validated topic names (`name`), topic filters (`filter`) and their shapes
//! (`shape`), and an index that finds all filters matching a topic (`index`). `reserved` lists the
//! prefixes that are not ordinary topics.

pub mod filter;
pub mod index;
pub mod name;
pub mod reserved;
pub mod shape;
