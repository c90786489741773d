//! The gates, which etcd's clients take for the members of the cluster.

use super::fields::Long;
use super::http::Head;
use super::messages::Member;

/// Knows the gates by their URLs.
#[derive(Debug)]
pub(super) struct Members {
    /// How the URL of this gate begins.
    pub(super) scheme: &'static str,
    /// Where this gate listens.
    pub(super) address: String,
    /// The URLs of all gates; empty if they aren't configured.
    pub(super) urls: Vec<String>,
}

impl Members {
    pub(super) fn list(&self, head: &Head) -> Vec<Member> {
        let member = |url: String| Member {
            id: id_of(&url),
            name: authority(&url).to_owned(),
            // Some clients rely on the field.
            peer_urls: vec![url.clone()],
            client_urls: vec![url],
        };
        let urls = if self.urls.is_empty() { vec![self.own_url(head)] } else { self.urls.clone() };
        urls.into_iter().map(member).collect()
    }

    /// The id of this gate.
    pub(super) fn own_id(&self, head: &Head) -> Long {
        id_of(&self.own_url(head))
    }

    /// The id of the gate that stands for the leader at this address: the first one on its host, or
    /// else the first of all. So all gates of a list name the same one.
    pub(super) fn leader_id(&self, head: &Head, leader: &str) -> Long {
        let near = self.urls.iter().find(|url| host(authority(url)) == host(leader));
        near.or(self.urls.first()).map_or_else(|| self.own_id(head), |url| id_of(url))
    }

    fn own_url(&self, head: &Head) -> String {
        // The address at which the client has just reached this gate is certainly right.
        let reached = head.host.as_ref().unwrap_or(&self.address);
        let listed = |address: &String| self.urls.iter().find(|url| authority(url) == address);
        let url = listed(reached).or_else(|| listed(&self.address));
        url.cloned().unwrap_or_else(|| format!("{}://{reached}", self.scheme))
    }
}

fn id_of(url: &str) -> Long {
    let digest = sha1_smol::Sha1::from(url).digest().bytes();
    let (first, _) = digest.split_first_chunk().expect("a digest has 20 bytes");
    Long((u64::from_be_bytes(*first) >> 1).cast_signed())
}

fn authority(url: &str) -> &str {
    url.split("//").last().unwrap_or_default()
}

fn host(authority: &str) -> &str {
    authority.rsplit_once(':').map_or(authority, |(host, _)| host)
}
