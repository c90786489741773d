//! A minimal parser for the XML in S3 responses. It ignores namespaces: Google uses its own, and
//! Backblaze may send none.

use xmlparser::{ElementEnd, Reference, Stream, Token, Tokenizer};

/// Larger documents are rejected. A listing page has about 10,000 elements.
const MAX_ELEMENTS: usize = 200_000;

pub(super) struct Document<'a> {
    pub(super) root_name: &'a str,
    /// All elements except the root, in the order of their end tags.
    elements: Vec<Element<'a>>,
}

struct Element<'a> {
    parent: &'a str,
    name: &'a str,
    text: String,
}

impl<'a> Document<'a> {
    /// Parses `text`. Returns `None` unless it is a complete document.
    pub(super) fn parse(text: &'a str) -> Option<Document<'a>> {
        let mut stack: Vec<Element<'a>> = Vec::new();
        let mut elements = Vec::new();
        // A busy server sends spaces to keep the connection alive.
        for token in Tokenizer::from(text.trim_start()) {
            match token.ok()? {
                _ if stack.len() + elements.len() > MAX_ELEMENTS => return None,
                Token::ElementStart { local, .. } => {
                    let parent = stack.last().map_or("", |parent| parent.name);
                    stack.push(Element { parent, name: local.as_str(), text: String::new() });
                }
                Token::Text { text } => stack.last_mut()?.text.push_str(&unescape(&text)),
                Token::Cdata { text, .. } => stack.last_mut()?.text.push_str(&text),
                Token::ElementEnd { end: ElementEnd::Empty, .. } => elements.push(stack.pop()?),
                Token::ElementEnd { end: ElementEnd::Close(_, name), .. } => {
                    elements.push(stack.pop_if(|element| element.name == name.as_str())?);
                }
                _ => {}
            }
        }
        let root_name = elements.pop()?.name;
        stack.is_empty().then_some(Document { root_name, elements })
    }

    /// The texts of all elements with this name and parent, in order.
    pub(super) fn texts(&self, parent: &str, name: &str) -> impl Iterator<Item = &str> {
        let children = self.elements.iter().filter(move |element| element.parent == parent);
        children.filter(move |child| child.name == name).map(|child| child.text.as_str())
    }

    /// The text of a child of the root, unless it is empty.
    pub(super) fn field(&self, name: &str) -> Option<&str> {
        self.elements
            .iter()
            .find(|element| element.parent == self.root_name && element.name == name)
            .map(|element| element.text.trim())
            .filter(|text| !text.is_empty())
    }
}

pub(super) fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

/// Resolves character references. Invalid ones are kept as is, so that an unrelated key with a
/// control character doesn't fail the listing.
fn unescape(mut text: &str) -> String {
    let mut unescaped = String::new();
    while let Some(start) = text.find('&') {
        let mut stream = Stream::from(&text[start..]);
        let (ch, length) = match stream.try_consume_reference() {
            Some(Reference::Char(ch)) => (ch, stream.pos()),
            _ => ('&', 1),
        };
        unescaped.push_str(&text[..start]);
        unescaped.push(ch);
        text = &text[start + length..];
    }
    unescaped + text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn field_lookup_handles_namespaces_entities_and_cdata() {
        for text in [
            "<R><Other><Id>no</Id></Other><Id>a&amp;b</Id></R>",
            " \n<?xml version='1.0' standalone='yes'?> \n<R xmlns='any'>\n <Id>a&#38;b</Id>\n</R>\n",
            "<s3:R xmlns:s3='any'><s3:Empty/><s3:Id><![CDATA[a&b]]></s3:Id></s3:R>",
        ] {
            let document = Document::parse(text).unwrap();
            assert_eq!((document.root_name, document.field("Id")), ("R", Some("a&b")));
        }
        assert_eq!(unescape("&#x1;&\u{e4}&lt;&"), "&#x1;&\u{e4}<&");
    }

    #[test]
    fn truncated_or_oversized_document_is_rejected() {
        let xml = "<R><A>a</A><B/></R>";
        for length in 0..xml.len() {
            assert!(Document::parse(&xml[..length]).is_none(), "{length}");
        }
        assert!(Document::parse("<R><A></R></A>").is_none());
        assert!(Document::parse(&format!("<R>{}</R>", "<A/>".repeat(MAX_ELEMENTS))).is_none());
    }
}
