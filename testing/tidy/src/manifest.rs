//! A minimal `Cargo.toml` parser for the repository style rules. It assumes one key per line and no
//! nesting beyond inline tables, and leaves validation to Cargo.

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Manifest {
    pub name: Option<String>,
    pub dependencies: Vec<Dependency>,
    pub dev_dependencies: Vec<Dependency>,
    pub build_dependencies: Vec<Dependency>,
    /// The `path` values of `[lib]`, `[[bin]]`, `[[test]]`, `[[bench]]` and `[[example]]`.
    pub target_paths: Vec<String>,
    /// Whether `[lints]` sets `workspace = true`.
    pub inherits_lints: bool,
    pub is_workspace: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Dependency {
    /// The real package name, even if the dependency is renamed.
    pub name: String,
    /// The 1-based line of the declaration.
    pub line: usize,
}

pub fn parse(text: &str) -> Manifest {
    let mut manifest = Manifest::default();
    let mut section = String::new();
    for (index, raw_line) in text.lines().enumerate() {
        let line = without_comment(raw_line).trim();
        if let Some(header) = line.strip_prefix('[') {
            section = header.trim_matches(['[', ']']).trim().to_owned();
            manifest.is_workspace |= section == "workspace";
            // A `[dependencies.name]` header declares a dependency by itself.
            if let Some((table, name)) = section.rsplit_once('.') {
                let name = name.trim_matches('"').to_owned();
                let dependency = Dependency {
                    name,
                    line: index + 1,
                };
                if let Some(list) = manifest.dependency_list(table) {
                    list.push(dependency);
                }
            }
            continue;
        }
        let Some((key, value)) = line.split_once('=') else {
            continue;
        };
        manifest.apply_key(&section, key.trim(), value.trim(), index + 1);
    }
    manifest
}

impl Manifest {
    fn apply_key(&mut self, section: &str, key: &str, value: &str, line: usize) {
        match (section, key) {
            ("package", "name") => self.name = first_quoted_string(value),
            ("lints", "workspace") => self.inherits_lints = value == "true",
            ("lib" | "bin" | "test" | "bench" | "example", "path") => {
                self.target_paths.extend(first_quoted_string(value));
            }
            _ => {
                let name = package_name(key, value);
                if let Some(list) = self.dependency_list(section) {
                    list.push(Dependency { name, line });
                }
            }
        }
    }

    /// The list for a dependency section such as `dev-dependencies` or `target.CFG.dependencies`,
    /// or `None` for any other section.
    fn dependency_list(&mut self, section: &str) -> Option<&mut Vec<Dependency>> {
        let table = match section.strip_prefix("target.") {
            Some(rest) => rest.rsplit('.').next()?,
            None => section,
        };
        match table {
            "dependencies" => Some(&mut self.dependencies),
            "dev-dependencies" => Some(&mut self.dev_dependencies),
            "build-dependencies" => Some(&mut self.build_dependencies),
            _ => None,
        }
    }
}

/// The package that a dependency line refers to: the `package = "…"` value if the dependency is
/// renamed, or else the key up to its first dot (`a` for `a.workspace`).
fn package_name(key: &str, value: &str) -> String {
    let renamed = value
        .split(['{', ','])
        .filter_map(|part| part.trim().strip_prefix("package"))
        .find_map(|rest| first_quoted_string(rest.trim().strip_prefix('=')?.trim()));
    let key = key.trim_matches('"');
    renamed.unwrap_or_else(|| key.split('.').next().unwrap_or(key).to_owned())
}

fn first_quoted_string(value: &str) -> Option<String> {
    value.split('"').nth(1).map(str::to_owned)
}

/// Strips a trailing `#` comment. A `#` inside quotes is part of the value.
pub fn without_comment(line: &str) -> &str {
    let mut in_quotes = false;
    for (offset, character) in line.char_indices() {
        match character {
            '"' => in_quotes = !in_quotes,
            '#' if !in_quotes => return &line[..offset],
            _ => {}
        }
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(dependencies: &[Dependency]) -> Vec<&str> {
        dependencies
            .iter()
            .map(|dependency| dependency.name.as_str())
            .collect()
    }

    #[test]
    fn parses_name_lints_dependencies_and_targets() {
        let manifest = parse(
            "[package]\nname = \"quorate-x\" # why\n[lints]\nworkspace = true\n\
             [dependencies]\na.workspace = true\nb = { version = \"1\", package = \"real-b\" }\n\
             [dev-dependencies]\nc = \"1\"\n[build-dependencies]\nd = \"1\"\n\
             [dependencies.e]\nversion = \"1\"\n\
             [target.'cfg(unix)'.dependencies]\nf = \"1\"\n\
             [[bin]]\nname = \"tool\"\npath = \"tools/tool.rs\"\n",
        );
        assert_eq!(manifest.name.as_deref(), Some("quorate-x"));
        assert!(manifest.inherits_lints);
        assert!(!manifest.is_workspace);
        assert_eq!(names(&manifest.dependencies), ["a", "real-b", "e", "f"]);
        assert_eq!(names(&manifest.dev_dependencies), ["c"]);
        assert_eq!(names(&manifest.build_dependencies), ["d"]);
        assert_eq!(manifest.target_paths, ["tools/tool.rs"]);
        assert_eq!(manifest.dependencies[0].line, 6);
    }

    #[test]
    fn hash_inside_quotes_is_not_a_comment() {
        assert_eq!(without_comment("a = \"b#c\" # d"), "a = \"b#c\" ");
    }
}
