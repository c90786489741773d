//! A minimal SVG writer, for images that are readable in both light and dark mode.

use std::fmt::{Arguments, Write};

use quick_xml::escape::partial_escape;

/// The CSS for text and the background (`paper`). Headings use the class `title`.
const BASE_CSS: &str = "text{font:13px system-ui,sans-serif;fill:#57606a}.title{font-weight:600;\
font-size:15px;fill:#1f2328}.paper{fill:#fff}.grid{stroke:#d8dee4}";
const BASE_DARK_CSS: &str =
    "text{fill:#9198a1}.title{fill:#f0f6fc}.paper{fill:#0d1117}.grid{stroke:#2f353d}";

/// An SVG document under construction.
pub struct Svg(String);

impl Svg {
    /// Creates an empty image. `css` and `dark_css` are appended to the base styles for light and
    /// dark mode.
    pub fn new((width, height): (f64, f64), title: &str, (css, dark_css): (&str, &str)) -> Svg {
        let mut svg = Svg(String::new());
        svg.add_element(format_args!(
            "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {width} {height}\" \
             role=\"img\"><title>{}</title><style>{BASE_CSS}{css}\
             @media(prefers-color-scheme:dark){{{BASE_DARK_CSS}{dark_css}}}</style>\n\
             <rect class=\"paper\" width=\"{width}\" height=\"{height}\"/>\n",
            partial_escape(title)
        ));
        svg
    }

    pub fn add_element(&mut self, element: Arguments<'_>) {
        self.0.write_fmt(element).expect("writing to a String can't fail");
    }

    pub fn add_text(&mut self, (x, y): (f64, f64), attributes: &str, text: &str) {
        let text = partial_escape(text);
        self.add_element(format_args!(
            "<text x=\"{x:.1}\" y=\"{y:.1}\" {attributes}>{text}</text>\n"
        ));
    }

    pub fn add_line(&mut self, class: &str, from: (f64, f64), to: (f64, f64)) {
        self.add_element(format_args!(
            "<path class=\"{class}\" d=\"M{:.1} {:.1}L{:.1} {:.1}\"/>\n",
            from.0, from.1, to.0, to.1
        ));
    }

    /// Closes the document and returns its text.
    pub fn finish(mut self) -> String {
        self.0.push_str("</svg>\n");
        self.0
    }
}
