//! Check of the metadata that crates.io requires of published crates. Cargo reports some of these errors
//! only during publishing.

use super::Finding;
use crate::workspace::Package;

/// Maximum length of a description in bytes, so that the description fits a line of search results.
const DESCRIPTION_MAX: usize = 160;

pub(super) fn check(packages: &[Package]) -> Vec<Finding> {
    let published: Vec<&Package> = packages.iter().filter(|package| package.is_published()).collect();
    published.iter().flat_map(|package| check_one(package, &published)).collect()
}

fn check_one(package: &Package, published: &[&Package]) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut wants = |holds: bool, says: String| {
        if !holds {
            findings.push(Finding::new(&package.name, 0, says));
        }
    };
    let description = package.description.as_deref().unwrap_or_default();
    let has = !description.is_empty() && description.len() <= DESCRIPTION_MAX;
    wants(has, format!("is published, and needs a description of 1 to {DESCRIPTION_MAX} bytes"));
    wants(package.readme.is_some(), "is published, and needs a README.md".to_owned());
    wants((1..=5).contains(&package.keywords.len()), "is published, and needs 1 to 5 keywords".to_owned());
    wants(!package.categories.is_empty(), "is published, and needs a category".to_owned());
    for dependency in package.dependencies.iter().filter(|dependency| dependency.path.is_some()) {
        let name = &dependency.name;
        if dependency.kind.as_deref() != Some("dev") {
            wants(dependency.req != "*", format!("is published, and names no version of {name}"));
            let is_there = published.iter().any(|other| other.name == *name);
            wants(is_there, format!("is published, and needs {name}, which is not"));
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workspace::Dependency;

    fn package(name: &str, needs: &[(&str, &str, Option<&str>)]) -> Package {
        let dependency = |(name, req, kind): &(&str, &str, Option<&str>)| Dependency {
            name: (*name).to_owned(),
            req: (*req).to_owned(),
            kind: kind.map(str::to_owned),
            path: Some(name.into()),
        };
        Package {
            manifest_path: "Cargo.toml".into(),
            name: name.to_owned(),
            dependencies: needs.iter().map(dependency).collect(),
            description: Some("a crate".to_owned()),
            readme: Some("README.md".to_owned()),
            keywords: vec!["mqtt".to_owned()],
            categories: vec!["config".to_owned()],
            publish: None,
        }
    }

    #[test]
    fn a_dependency_that_nobody_could_fetch_is_found() {
        let tests = Package { publish: Some(Vec::new()), description: None, ..package("tests", &[]) };
        let right = package("a", &[("b", "^0.1.0", None), ("tests", "*", Some("dev"))]);
        assert_eq!(check(&[right, package("b", &[]), tests.clone()]), []);
        let wrong = package("a", &[("b", "*", None), ("tests", "^0.1.0", None)]);
        let found: Vec<String> = check(&[wrong, package("b", &[]), tests]).iter().map(ToString::to_string).collect();
        assert_eq!(
            found,
            ["a: is published, and names no version of b", "a: is published, and needs tests, which is not"]
        );
    }

    #[test]
    fn a_crate_that_says_nothing_of_itself_is_found() {
        let mute = Package { description: None, readme: None, keywords: Vec::new(), ..package("a", &[]) };
        assert_eq!(check(&[mute]).len(), 3);
    }
}
