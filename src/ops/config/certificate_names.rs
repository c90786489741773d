//! `NodeNames`, `UserNames` and `ClientNames`: the rules that say which name in a certificate is
//! which node or user.
//!
//! A rule is either a pattern, such as `DNS:db{node}.example.com`, or a whole name with its
//! *holder*, such as `3=DNS:backup.example.com` or `alice=CN:Alice Lee`.

use std::net::IpAddr;

use raft_model::NodeId;
use raft_model::names::is_valid_name;

use super::diagnostics::sanitize;
use super::tls::TlsConfig;
use super::values::parse_node_id;

/// The kinds of names, as OpenSSL writes them. All but the last are subject alternative names.
const NAME_KINDS: [&str; 5] = ["DNS", "URI", "email", "IP", "CN"];

const NODE_PLACEHOLDER: &str = "{node}";
const HOST_PLACEHOLDER: &str = "{host}";
const USER_PLACEHOLDER: &str = "{user}";

/// Which name in a certificate is which node or user. The default has no rules: then the names that
/// `raft-ctl tls` writes count.
///
/// A name is written with its kind, as `DNS:db-1.example.com`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CertificateNames {
    node_rules: Vec<NameRule<NodeId>>,
    user_rules: Vec<NameRule<String>>,
    /// The nodes of raft.ini, for which `{node}` and `{host}` stand. Empty without that file.
    pub(super) hosts: Vec<(NodeId, String)>,
}

/// A name with its holder, or a name with a placeholder.
#[derive(Clone, PartialEq, Eq, Debug)]
struct NameRule<T> {
    /// The node or user; `None` for a pattern.
    subject: Option<T>,
    name: String,
}

impl CertificateNames {
    /// Replaces the rules for nodes with `text`, which is written as `NodeNames` in raft.ini. If no
    /// raft.ini has listed the nodes, `{node}` stands for any number.
    ///
    /// # Errors
    ///
    /// Says what is allowed.
    pub fn with_nodes(mut self, text: &str) -> Result<CertificateNames, String> {
        self.set_node_rules(text)?;
        if self.hosts.is_empty() && text.contains(HOST_PLACEHOLDER) {
            return Err(format!(
                "{HOST_PLACEHOLDER} needs the nodes of a raft.ini: write 1=DNS:HOST,2=..."
            ));
        }
        Ok(self)
    }

    /// The names of a program's raft.ini, if it has one, and of its option `--node-names`.
    ///
    /// # Errors
    ///
    /// Says what is wrong with the option.
    #[doc(hidden)]
    pub fn from_config_and_flag(
        settings: Option<&TlsConfig>,
        flag: Option<&str>,
    ) -> Result<CertificateNames, String> {
        let names = settings.map(|tls| tls.names.clone()).unwrap_or_default();
        let Some(text) = flag else { return Ok(names) };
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

    /// Whether there are rules. Then no other name counts.
    #[must_use]
    pub const fn has_rules(&self) -> bool {
        !self.node_rules.is_empty() || !self.user_rules.is_empty()
    }

    /// Whether a Common Name alone is the user's name.
    pub(super) fn trusts_any_common_name(&self) -> bool {
        self.user_rules.iter().any(|rule| rule.name.strip_prefix("CN:") == Some(USER_PLACEHOLDER))
    }

    /// The names that make a certificate one of this node.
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

    /// What `{host}` stands for; `None` if patterns don't apply to this node, since raft.ini
    /// doesn't list it.
    fn host_for_patterns(&self, id: NodeId) -> Option<&str> {
        if self.hosts.is_empty() {
            // Without a list, patterns apply to any node, and none has `{host}`.
            return Some("");
        }
        let (_, host) = self.hosts.iter().find(|(listed_id, _)| *listed_id == id)?;
        Some(host)
    }

    /// The nodes of a certificate with these names, each with the name that says so.
    #[doc(hidden)]
    #[must_use]
    pub fn match_nodes(&self, names: &[String]) -> Vec<(NodeId, String)> {
        let names: Vec<String> = names.iter().map(|name| normalize(name)).collect();
        // First collect every node that might be meant. Then keep those for which a rule gives
        // exactly such a name.
        let mut candidates: Vec<NodeId> = self.hosts.iter().map(|(id, _)| *id).collect();
        for rule in &self.node_rules {
            candidates.extend(rule.subject);
            let ids =
                names.iter().filter_map(|name| rule.capture(NODE_PLACEHOLDER, name)?.parse().ok());
            candidates.extend(ids.filter_map(NodeId::new));
        }
        candidates.sort_unstable();
        candidates.dedup();

        let mut matched = Vec::new();
        for id in candidates {
            if let Some(name) =
                self.names_for_node(id).into_iter().find(|name| names.contains(name))
            {
                matched.push((id, name));
            }
        }
        matched
    }

    /// The user of a certificate with these names, and the name that says so. The first rule that fits
    /// decides.
    #[doc(hidden)]
    #[must_use]
    pub fn match_user(&self, names: &[String]) -> Option<(String, String)> {
        let names: Vec<String> = names.iter().map(|name| normalize(name)).collect();
        for rule in &self.user_rules {
            for name in &names {
                if let Some(user) = rule.match_user(name) {
                    return Some((user.to_owned(), name.clone()));
                }
            }
        }
        None
    }
}

impl<T> NameRule<T> {
    /// The text that `name` has in the place of `placeholder`, if the rest of it fits the pattern.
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

/// Writes a name so that equal ones have the same text: a domain in lower case, and an address in
/// its usual form.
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

/// How the rules for nodes and those for users differ.
struct RuleSyntax<T> {
    placeholders: &'static [&'static str],
    parse_subject: fn(&str) -> Option<T>,
    /// For error messages.
    example_subject: &'static str,
}

impl<T> RuleSyntax<T> {
    /// Parses rules with commas between them.
    fn parse_rules(&self, text: &str) -> Result<Vec<NameRule<T>>, String> {
        let mut rules = Vec::new();
        for text in text.split(',').map(str::trim) {
            let rule =
                self.parse_rule(text).map_err(|error| format!("\"{}\" {error}", sanitize(text)))?;
            rules.push(rule);
        }
        Ok(rules)
    }

    /// Parses `[holder=]kind:value`.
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

        // A pattern has exactly one placeholder, and a whole name has none.
        let expected_placeholders = if subject.is_some() { 0 } else { 1 };
        let placeholders: usize =
            self.placeholders.iter().map(|candidate| value.matches(candidate).count()).sum();
        let has_other_braces = value.matches(['{', '}']).count() != 2 * placeholders;
        if value.is_empty() || placeholders != expected_placeholders || has_other_braces {
            return Err(self.usage());
        }
        if value.contains('*') {
            return Err("has a wildcard, which doesn't say whose certificate it is".to_owned());
        }
        Ok(NameRule { subject, name: normalize(&format!("{kind}:{value}")) })
    }

    /// What a rule must look like.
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

/// The rules as raft.ini has them; `None` if there are none.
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
