//! `NodeNames`, `UserNames` and `ClientNames`: the rules that map names in certificates to nodes
//! and users.
//!
//! A rule is either a pattern, such as `DNS:db{node}.example.com`, or an exact name with its
//! *subject* (the node or user), such as `3=DNS:backup.example.com` or `alice=CN:Alice Lee`.

use std::net::IpAddr;

use raft_model::NodeId;
use raft_model::names::is_valid_name;

use super::diagnostics::sanitize;
use super::tls::TlsConfig;
use super::values::parse_node_id;

/// The name types, in OpenSSL's notation. All but the last are subject alternative names.
const NAME_KINDS: [&str; 5] = ["DNS", "URI", "email", "IP", "CN"];

const NODE_PLACEHOLDER: &str = "{node}";
const HOST_PLACEHOLDER: &str = "{host}";
const USER_PLACEHOLDER: &str = "{user}";

/// Rules that map names in certificates to nodes and users. The default has no rules, in which case
/// the names that `raft-ctl tls` issues are accepted.
///
/// A name is prefixed with its type, as in `DNS:db-1.example.com`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CertificateNames {
    node_rules: Vec<NameRule<NodeId>>,
    user_rules: Vec<NameRule<String>>,
    /// The nodes in raft.ini, which `{node}` and `{host}` expand to. Empty if there is no raft.ini.
    pub(super) hosts: Vec<(NodeId, String)>,
}

/// An exact name with its subject, or a pattern with a placeholder.
#[derive(Clone, PartialEq, Eq, Debug)]
struct NameRule<T> {
    /// The node or user; `None` for a pattern.
    subject: Option<T>,
    name: String,
}

impl CertificateNames {
    /// Replaces the node rules with `text`, which has the syntax of `NodeNames` in raft.ini.
    /// Without a node list from raft.ini, `{node}` matches any node id.
    ///
    /// # Errors
    ///
    /// Returns a description of the allowed syntax.
    pub fn with_nodes(mut self, text: &str) -> Result<CertificateNames, String> {
        self.set_node_rules(text)?;
        if self.hosts.is_empty() && text.contains(HOST_PLACEHOLDER) {
            return Err(format!(
                "{HOST_PLACEHOLDER} needs the nodes of a raft.ini: write 1=DNS:HOST,2=..."
            ));
        }
        Ok(self)
    }

    /// Combines the rules from a program's raft.ini, if any, with its `--node-names` flag.
    ///
    /// # Errors
    ///
    /// Fails if the flag's value is invalid.
    #[doc(hidden)]
    pub fn from_config_and_flag(
        tls_config: Option<&TlsConfig>,
        node_names_flag: Option<&str>,
    ) -> Result<CertificateNames, String> {
        let names = tls_config.map(|tls| tls.names.clone()).unwrap_or_default();
        let Some(text) = node_names_flag else { return Ok(names) };
        names.with_nodes(text).map_err(|error| format!("--node-names: {error}"))
    }

    pub(super) fn set_node_rules(&mut self, text: &str) -> Result<(), String> {
        let syntax = RuleSyntax {
            placeholders: &[NODE_PLACEHOLDER, HOST_PLACEHOLDER],
            parse_subject: |text| parse_node_id(text).ok(),
            example_subject: "1",
        };
        self.node_rules = syntax.parse_rules(text)?;
        Ok(())
    }

    pub(super) fn set_user_rules(&mut self, text: &str) -> Result<(), String> {
        let syntax = RuleSyntax {
            placeholders: &[USER_PLACEHOLDER],
            parse_subject: |text| is_valid_name(text).then(|| text.to_owned()),
            example_subject: "alice",
        };
        self.user_rules = syntax.parse_rules(text)?;
        Ok(())
    }

    pub(super) fn format_node_rules(&self) -> Option<String> {
        format_rules(&self.node_rules)
    }

    pub(super) fn format_user_rules(&self) -> Option<String> {
        format_rules(&self.user_rules)
    }

    /// Whether any rules are set. If so, only names that match a rule are accepted.
    #[must_use]
    pub const fn has_rules(&self) -> bool {
        !self.node_rules.is_empty() || !self.user_rules.is_empty()
    }

    /// Whether a rule accepts any Common Name as a user name.
    pub(super) fn trusts_any_common_name(&self) -> bool {
        self.user_rules.iter().any(|rule| rule.name.strip_prefix("CN:") == Some(USER_PLACEHOLDER))
    }

    /// Returns the certificate names that identify this node.
    #[doc(hidden)]
    #[must_use]
    pub fn names_for_node(&self, id: NodeId) -> Vec<String> {
        let expand_rule = |rule: &NameRule<NodeId>| match rule.subject {
            Some(subject) => (subject == id).then(|| rule.name.clone()),
            None => {
                let host = self.host_for_patterns(id)?;
                Some(normalize(
                    &rule
                        .name
                        .replace(NODE_PLACEHOLDER, &id.to_string())
                        .replace(HOST_PLACEHOLDER, host),
                ))
            }
        };
        self.node_rules.iter().filter_map(expand_rule).collect()
    }

    /// Returns the expansion of `{host}`, or `None` if patterns don't apply because raft.ini
    /// doesn't list the node.
    fn host_for_patterns(&self, id: NodeId) -> Option<&str> {
        if self.hosts.is_empty() {
            // Without a list, patterns apply to any node, and none has `{host}`.
            return Some("");
        }
        let (_, host) = self.hosts.iter().find(|(listed_id, _)| *listed_id == id)?;
        Some(host)
    }

    /// Returns the nodes that a certificate with these names identifies, each with the matching
    /// name.
    #[doc(hidden)]
    #[must_use]
    pub fn match_nodes(&self, presented_names: &[String]) -> Vec<(NodeId, String)> {
        let presented_names: Vec<String> =
            presented_names.iter().map(|name| normalize(name)).collect();
        // Collect all candidate nodes, then keep those for which a rule expands to exactly one of
        // the names.
        let mut candidates: Vec<NodeId> = self.hosts.iter().map(|(id, _)| *id).collect();
        for rule in &self.node_rules {
            candidates.extend(rule.subject);
            let ids = presented_names
                .iter()
                .filter_map(|name| rule.capture(NODE_PLACEHOLDER, name)?.parse().ok());
            candidates.extend(ids.filter_map(NodeId::new));
        }
        candidates.sort_unstable();
        candidates.dedup();

        let mut matched = Vec::new();
        for id in candidates {
            if let Some(name) =
                self.names_for_node(id).into_iter().find(|name| presented_names.contains(name))
            {
                matched.push((id, name));
            }
        }
        matched
    }

    /// Returns the user that a certificate with these names identifies, and the matching name. The
    /// first matching rule wins.
    #[doc(hidden)]
    #[must_use]
    pub fn match_user(&self, presented_names: &[String]) -> Option<(String, String)> {
        let presented_names: Vec<String> =
            presented_names.iter().map(|name| normalize(name)).collect();
        for rule in &self.user_rules {
            for name in &presented_names {
                if let Some(user) = rule.match_user(name) {
                    return Some((user.to_owned(), name.clone()));
                }
            }
        }
        None
    }
}

impl<T> NameRule<T> {
    /// Returns the part of `name` that corresponds to `placeholder`, if the rest matches the
    /// pattern.
    fn capture<'a>(&self, placeholder: &str, name: &'a str) -> Option<&'a str> {
        let (prefix, suffix) = self.name.split_once(placeholder)?;
        name.strip_prefix(prefix)?.strip_suffix(suffix)
    }
}

impl NameRule<String> {
    fn match_user<'a>(&'a self, name: &'a str) -> Option<&'a str> {
        match &self.subject {
            Some(user) => (self.name == name).then_some(user.as_str()),
            None => self.capture(USER_PLACEHOLDER, name).filter(|user| is_valid_name(user)),
        }
    }
}

/// Normalizes a name for comparison: domains become lower case, and IP addresses canonical.
fn normalize(name: &str) -> String {
    let normalized = match name.split_once(':') {
        Some(("DNS", host)) => Some(format!("DNS:{}", host.to_ascii_lowercase())),
        Some(("IP", text)) => text.parse::<IpAddr>().ok().map(|address| format!("IP:{address}")),
        Some(("email", _)) => {
            let parts = name.rsplit_once('@');
            parts.map(|(local, domain)| format!("{local}@{}", domain.to_ascii_lowercase()))
        }
        _ => None,
    };
    normalized.unwrap_or_else(|| name.to_owned())
}

/// The parts of the syntax that differ between node rules and user rules.
struct RuleSyntax<T> {
    placeholders: &'static [&'static str],
    parse_subject: fn(&str) -> Option<T>,
    /// For error messages.
    example_subject: &'static str,
}

impl<T> RuleSyntax<T> {
    /// Parses comma-separated rules.
    fn parse_rules(&self, text: &str) -> Result<Vec<NameRule<T>>, String> {
        let mut rules = Vec::new();
        for rule_text in text.split(',').map(str::trim) {
            let rule = self
                .parse_rule(rule_text)
                .map_err(|error| format!("\"{}\" {error}", sanitize(rule_text)))?;
            rules.push(rule);
        }
        Ok(rules)
    }

    /// Parses `[subject=]kind:value`.
    fn parse_rule(&self, text: &str) -> Result<NameRule<T>, String> {
        let (head, value) = text.split_once(':').ok_or_else(|| self.usage())?;
        let (subject, kind) = match head.split_once('=') {
            Some((subject, kind)) => {
                let subject = (self.parse_subject)(subject.trim()).ok_or_else(|| self.usage())?;
                (Some(subject), kind)
            }
            None => (None, head),
        };
        let kind = NAME_KINDS.iter().find(|candidate| candidate.eq_ignore_ascii_case(kind.trim()));
        let kind = kind.ok_or_else(|| self.usage())?;
        let value = value.trim();

        // A pattern has exactly one placeholder, and an exact name has none.
        let expected_count = if subject.is_some() { 0 } else { 1 };
        let placeholder_count: usize =
            self.placeholders.iter().map(|candidate| value.matches(candidate).count()).sum();
        let has_other_braces = value.matches(['{', '}']).count() != 2 * placeholder_count;
        if value.is_empty() || placeholder_count != expected_count || has_other_braces {
            return Err(self.usage());
        }
        if value.contains('*') {
            return Err("has a wildcard, which doesn't say whose certificate it is".to_owned());
        }
        Ok(NameRule { subject, name: normalize(&format!("{kind}:{value}")) })
    }

    /// Describes the rule syntax, for error messages.
    fn usage(&self) -> String {
        let placeholders = self.placeholders.join(" or ");
        let example = self.example_subject;
        let kinds = NAME_KINDS.join(":, ");
        format!(
            "must be a name with one {placeholders} in it, or a whole name after `{example}=`; a \
             name begins with one of {kinds}:"
        )
    }
}

/// Formats the rules in raft.ini syntax. Returns `None` if there are none.
fn format_rules<T: ToString>(rules: &[NameRule<T>]) -> Option<String> {
    if rules.is_empty() {
        return None;
    }
    let format_rule = |NameRule { subject, name }: &NameRule<T>| match subject {
        Some(subject) => format!("{}={name}", subject.to_string()),
        None => name.clone(),
    };
    Some(rules.iter().map(format_rule).collect::<Vec<_>>().join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Splits the names of one certificate, which the tests separate with `|`.
    fn split_names(text: &str) -> Vec<String> {
        text.split('|').map(str::to_owned).collect()
    }

    fn matching_node_ids(names: &CertificateNames, text: &str) -> Vec<u16> {
        names.match_nodes(&split_names(text)).iter().map(|(id, _)| id.number()).collect()
    }

    #[test]
    fn pattern_matches_only_listed_nodes() {
        let hosts = [(1, "a.example.com"), (2, "2001:db8::2")];
        let hosts = hosts.map(|(id, host)| (NodeId::new(id).unwrap(), host.to_owned())).into();
        let rules = "dns:DB{node}.example.com, DNS:{host}, IP:{host}, 9 = URI:spiffe://x/y?z=1";
        let names =
            CertificateNames { hosts, ..CertificateNames::default() }.with_nodes(rules).unwrap();
        for (text, expected) in [
            ("DNS:db2.EXAMPLE.com", &[2][..]),
            ("DNS:db2.example.com|DNS:a.example.com", &[1, 2]),
            ("IP:2001:db8:0::2", &[2]),
            ("URI:spiffe://x/y?z=1", &[9]),
            ("DNS:db3.example.com|DNS:db9.example.com|DNS:db01.example.com", &[]),
            ("DNS:*.example.com|DNS:db*.example.com|DNS:db{node}.example.com|DNS:", &[]),
            ("CN:db1.example.com|CN:DNS:db1.example.com|DNS:db1.example.com.evil.org", &[]),
        ] {
            assert_eq!(matching_node_ids(&names, text), expected, "{text}");
        }
    }

    #[test]
    fn pattern_matches_any_id_without_node_list() {
        let names = CertificateNames::default().with_nodes("CN:db{node}").unwrap();
        assert_eq!(
            matching_node_ids(&names, "CN:db77|CN:db0|CN:db+3|CN:db04|CN:db65536|CN:db"),
            [77]
        );
        assert!(names.with_nodes("DNS:{host}").unwrap_err().contains("needs the nodes"));
    }

    #[test]
    fn first_matching_rule_determines_user() {
        let mut names = CertificateNames::default();
        names
            .set_user_rules("root=CN:Ann Lee, email:{user}@Example.com, URI:x://y/{user}")
            .unwrap();
        for (text, expected) in [
            ("email:ann@example.com|CN:Ann Lee", Some("root")),
            ("URI:x://y/job|email:ann@EXAMPLE.com", Some("ann")),
            ("URI:x://y/job", Some("job")),
            ("CN:ann lee|CN:root|CN:ann@example.com|DNS:root", None),
            ("email:Ann@example.com|email:a@evil.org@example.com|email:@example.com", None),
            ("URI:x://y/other/job|URI:x://y/*|URI:x://y/job\0", None),
        ] {
            let user = names.match_user(&split_names(text)).map(|(user, _)| user);
            assert_eq!(user.as_deref(), expected, "{text}");
        }
    }

    #[test]
    fn invalid_rules_are_rejected() {
        for invalid in [
            "",
            "db{node}",
            "DNS:db",
            "DNS:{node},",
            "DNS:{user}",
            "DNS:{node}.{host}",
            "DNS:{node}.{cluster}",
            "SAN:{node}",
            "1=DNS:{node}",
            "0=DNS:db",
            "A=DNS:db",
            "1=DNS:",
            "1=DNS:*.example.com",
        ] {
            assert!(CertificateNames::default().with_nodes(invalid).is_err(), "{invalid}");
        }
        assert!(CertificateNames::default().set_user_rules("Ann=CN:Ann").is_err());
    }
}
