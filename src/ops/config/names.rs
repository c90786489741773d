//! `NodeNames`, `UserNames` and `ClientNames`: the rules that say which name in a certificate is
//! which node or user.
//!
//! A rule is either a pattern, such as `DNS:db{node}.example.com`, or a whole name with its
//! *holder*, such as `3=DNS:backup.example.com` or `alice=CN:Alice Lee`.

use std::net::IpAddr;

use raft_model::NodeId;
use raft_model::names::is_name;

use super::diagnostics::printable;
use super::tls::Tls;
use super::values::parse_node_id;

/// The kinds of names, as OpenSSL writes them. All but the last are subject alternative names.
const KINDS: [&str; 5] = ["DNS", "URI", "email", "IP", "CN"];

const NODE: &str = "{node}";
const HOST: &str = "{host}";
const USER: &str = "{user}";

/// Which name in a certificate is which node or user. The default has no rules: then the names that
/// `raft-ctl tls` writes count.
///
/// A name is written with its kind, as `DNS:db-1.example.com`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Names {
    nodes: Vec<Rule<NodeId>>,
    users: Vec<Rule<String>>,
    /// The nodes of raft.ini, for which `{node}` and `{host}` stand. Empty without that file.
    pub(super) hosts: Vec<(NodeId, String)>,
}

/// A name with its holder, or a name with a placeholder.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Rule<T> {
    /// The node or user; `None` for a pattern.
    holder: Option<T>,
    name: String,
}

impl Names {
    /// Replaces the rules for nodes with `text`, which is written as `NodeNames` in raft.ini. If no
    /// raft.ini has listed the nodes, `{node}` stands for any number.
    ///
    /// # Errors
    ///
    /// Says what is allowed.
    pub fn with_nodes(mut self, text: &str) -> Result<Names, String> {
        self.set_nodes(text)?;
        if self.hosts.is_empty() && text.contains(HOST) {
            return Err(format!("{HOST} needs the nodes of a raft.ini: write 1=DNS:HOST,2=..."));
        }
        Ok(self)
    }

    /// The names of a program's raft.ini, if it has one, and of its option `--node-names`.
    ///
    /// # Errors
    ///
    /// Says what is wrong with the option.
    #[doc(hidden)]
    pub fn of_program(settings: Option<&Tls>, option: Option<&str>) -> Result<Names, String> {
        let names = settings.map(|tls| tls.names.clone()).unwrap_or_default();
        let Some(text) = option else { return Ok(names) };
        names.with_nodes(text).map_err(|why| format!("--node-names: {why}"))
    }

    pub(super) fn set_nodes(&mut self, text: &str) -> Result<(), String> {
        let syntax = RuleSyntax {
            placeholders: &[NODE, HOST],
            parse_holder: |text| parse_node_id(text).ok(),
            example_holder: "1",
        };
        self.nodes = syntax.parse_rules(text)?;
        Ok(())
    }

    pub(super) fn set_users(&mut self, text: &str) -> Result<(), String> {
        let syntax = RuleSyntax {
            placeholders: &[USER],
            parse_holder: |text| is_name(text).then(|| text.to_owned()),
            example_holder: "alice",
        };
        self.users = syntax.parse_rules(text)?;
        Ok(())
    }

    pub(super) fn show_nodes(&self) -> Option<String> {
        show_rules(&self.nodes)
    }

    pub(super) fn show_users(&self) -> Option<String> {
        show_rules(&self.users)
    }

    /// Whether there are rules. Then no other name counts.
    #[must_use]
    pub const fn are_given(&self) -> bool {
        !self.nodes.is_empty() || !self.users.is_empty()
    }

    /// Whether a Common Name alone is the user's name.
    pub(super) fn trusts_any_common_name(&self) -> bool {
        self.users.iter().any(|rule| rule.name.strip_prefix("CN:") == Some(USER))
    }

    /// The names that make a certificate one of this node.
    #[doc(hidden)]
    #[must_use]
    pub fn of_node(&self, id: NodeId) -> Vec<String> {
        let name_by_rule = |rule: &Rule<NodeId>| match rule.holder {
            Some(holder) => (holder == id).then(|| rule.name.clone()),
            None => {
                let host = self.host_for_patterns(id)?;
                Some(normalize(&rule.name.replace(NODE, &id.to_string()).replace(HOST, host)))
            }
        };
        self.nodes.iter().filter_map(name_by_rule).collect()
    }

    /// What `{host}` stands for; `None` if patterns don't apply to this node, since raft.ini
    /// doesn't list it.
    fn host_for_patterns(&self, id: NodeId) -> Option<&str> {
        if self.hosts.is_empty() {
            // Without a list, patterns apply to any node, and none has `{host}`.
            return Some("");
        }
        let (_, host) = self.hosts.iter().find(|(listed, _)| *listed == id)?;
        Some(host)
    }

    /// The nodes of a certificate with these names, each with the name that says so.
    #[doc(hidden)]
    #[must_use]
    pub fn nodes(&self, names: &[String]) -> Vec<(NodeId, String)> {
        let names: Vec<String> = names.iter().map(|name| normalize(name)).collect();
        // First collect every node that might be meant. Then keep those for which a rule gives
        // exactly such a name.
        let mut candidates: Vec<NodeId> = self.hosts.iter().map(|(id, _)| *id).collect();
        for rule in &self.nodes {
            candidates.extend(rule.holder);
            let numbers = names.iter().filter_map(|name| rule.capture(NODE, name)?.parse().ok());
            candidates.extend(numbers.filter_map(NodeId::new));
        }
        candidates.sort_unstable();
        candidates.dedup();

        let mut found = Vec::new();
        for id in candidates {
            if let Some(name) = self.of_node(id).into_iter().find(|name| names.contains(name)) {
                found.push((id, name));
            }
        }
        found
    }

    /// The user of a certificate with these names, and the name that says so. The first rule that fits
    /// decides.
    #[doc(hidden)]
    #[must_use]
    pub fn user(&self, names: &[String]) -> Option<(String, String)> {
        let names: Vec<String> = names.iter().map(|name| normalize(name)).collect();
        for rule in &self.users {
            for name in &names {
                if let Some(user) = rule.user_named_by(name) {
                    return Some((user.to_owned(), name.clone()));
                }
            }
        }
        None
    }
}

impl<T> Rule<T> {
    /// The text that `name` has in the place of `placeholder`, if the rest of it fits the pattern.
    fn capture<'a>(&self, placeholder: &str, name: &'a str) -> Option<&'a str> {
        let (before, after) = self.name.split_once(placeholder)?;
        name.strip_prefix(before)?.strip_suffix(after)
    }
}

impl Rule<String> {
    fn user_named_by<'a>(&'a self, name: &'a str) -> Option<&'a str> {
        match &self.holder {
            Some(user) => (self.name == name).then_some(user.as_str()),
            None => self.capture(USER, name).filter(|user| is_name(user)),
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
    parse_holder: fn(&str) -> Option<T>,
    /// For error messages.
    example_holder: &'static str,
}

impl<T> RuleSyntax<T> {
    /// Parses rules with commas between them.
    fn parse_rules(&self, text: &str) -> Result<Vec<Rule<T>>, String> {
        let mut rules = Vec::new();
        for text in text.split(',').map(str::trim) {
            let rule =
                self.parse_rule(text).map_err(|why| format!("\"{}\" {why}", printable(text)))?;
            rules.push(rule);
        }
        Ok(rules)
    }

    /// Parses `[holder=]kind:value`.
    fn parse_rule(&self, text: &str) -> Result<Rule<T>, String> {
        let (head, value) = text.split_once(':').ok_or_else(|| self.usage())?;
        let (holder, kind) = match head.split_once('=') {
            Some((holder, kind)) => {
                let holder = (self.parse_holder)(holder.trim()).ok_or_else(|| self.usage())?;
                (Some(holder), kind)
            }
            None => (None, head),
        };
        let kind = KINDS.iter().find(|known| known.eq_ignore_ascii_case(kind.trim()));
        let kind = kind.ok_or_else(|| self.usage())?;
        let value = value.trim();

        // A pattern has exactly one placeholder, and a whole name has none.
        let expected_placeholders = if holder.is_some() { 0 } else { 1 };
        let placeholders: usize =
            self.placeholders.iter().map(|known| value.matches(known).count()).sum();
        let has_other_braces = value.matches(['{', '}']).count() != 2 * placeholders;
        if value.is_empty() || placeholders != expected_placeholders || has_other_braces {
            return Err(self.usage());
        }
        if value.contains('*') {
            return Err("has a wildcard, which doesn't say whose certificate it is".to_owned());
        }
        Ok(Rule { holder, name: normalize(&format!("{kind}:{value}")) })
    }

    /// What a rule must look like.
    fn usage(&self) -> String {
        let placeholders = self.placeholders.join(" or ");
        let example = self.example_holder;
        let kinds = KINDS.join(":, ");
        format!(
            "must be a name with one {placeholders} in it, or a whole name after `{example}=`; a name \
             begins with one of {kinds}:"
        )
    }
}

/// The rules as raft.ini has them; `None` if there are none.
fn show_rules<T: ToString>(rules: &[Rule<T>]) -> Option<String> {
    if rules.is_empty() {
        return None;
    }
    let show = |Rule { holder, name }: &Rule<T>| match holder {
        Some(holder) => format!("{}={name}", holder.to_string()),
        None => name.clone(),
    };
    Some(rules.iter().map(show).collect::<Vec<_>>().join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(text: &str) -> Vec<String> {
        text.split('|').map(str::to_owned).collect()
    }

    fn nodes(names: &Names, text: &str) -> Vec<u16> {
        names.nodes(&list(text)).iter().map(|(id, _)| id.number()).collect()
    }

    #[test]
    fn a_pattern_stands_only_for_the_listed_nodes() {
        let hosts = [(1, "a.example.com"), (2, "2001:db8::2")];
        let hosts = hosts.map(|(id, host)| (NodeId::new(id).unwrap(), host.to_owned())).into();
        let rules = "dns:DB{node}.example.com, DNS:{host}, IP:{host}, 9 = URI:spiffe://x/y?z=1";
        let names = Names { hosts, ..Names::default() }.with_nodes(rules).unwrap();
        for (text, expected) in [
            ("DNS:db2.EXAMPLE.com", &[2][..]),
            ("DNS:db2.example.com|DNS:a.example.com", &[1, 2]),
            ("IP:2001:db8:0::2", &[2]),
            ("URI:spiffe://x/y?z=1", &[9]),
            ("DNS:db3.example.com|DNS:db9.example.com|DNS:db01.example.com", &[]),
            ("DNS:*.example.com|DNS:db*.example.com|DNS:db{node}.example.com|DNS:", &[]),
            ("CN:db1.example.com|CN:DNS:db1.example.com|DNS:db1.example.com.evil.org", &[]),
        ] {
            assert_eq!(nodes(&names, text), expected, "{text}");
        }
    }

    #[test]
    fn without_a_list_of_nodes_a_pattern_stands_for_any_number() {
        let names = Names::default().with_nodes("CN:db{node}").unwrap();
        assert_eq!(nodes(&names, "CN:db77|CN:db0|CN:db+3|CN:db04|CN:db65536|CN:db"), [77]);
        assert!(names.with_nodes("DNS:{host}").unwrap_err().contains("needs the nodes"));
    }

    #[test]
    fn the_first_rule_that_fits_names_the_user() {
        let mut names = Names::default();
        names.set_users("root=CN:Ann Lee, email:{user}@Example.com, URI:x://y/{user}").unwrap();
        for (text, expected) in [
            ("email:ann@example.com|CN:Ann Lee", Some("root")),
            ("URI:x://y/job|email:ann@EXAMPLE.com", Some("ann")),
            ("URI:x://y/job", Some("job")),
            ("CN:ann lee|CN:root|CN:ann@example.com|DNS:root", None),
            ("email:Ann@example.com|email:a@evil.org@example.com|email:@example.com", None),
            ("URI:x://y/other/job|URI:x://y/*|URI:x://y/job\0", None),
        ] {
            let user = names.user(&list(text)).map(|(user, _)| user);
            assert_eq!(user.as_deref(), expected, "{text}");
        }
    }

    #[test]
    fn a_rule_that_is_unclear_is_refused() {
        for wrong in [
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
            assert!(Names::default().with_nodes(wrong).is_err(), "{wrong}");
        }
        assert!(Names::default().set_users("Ann=CN:Ann").is_err());
    }
}
