//! The frame of a self-contained HTML page that shows a run as lanes over time. The simulator and the lab draw their runs in it.

pub mod markup;
pub mod scale;

use std::fmt::Write as _;

use self::markup::escaped;
use self::scale::TimeScale;

/// A page that fetches nothing. `main` is markup, and `style` adds to the common style sheet.
pub fn document(title: &str, style: &str, main: &str) -> String {
    format!(
        "<!doctype html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n\
         <meta name=\"color-scheme\" content=\"light dark\">\n\
         <meta http-equiv=\"Content-Security-Policy\" content=\"default-src 'none'; style-src 'unsafe-inline'; \
         script-src 'unsafe-inline'; img-src data:\">\n<link rel=\"icon\" href=\"data:,\">\n\
         <title>{}</title>\n<style>\n{}{style}</style>\n</head>\n<body>\n<main>\n{main}</main>\n\
         <div id=\"tip\" hidden></div>\n<script>\n{}</script>\n</body>\n</html>\n",
        escaped(title),
        include_str!("page.css"),
        include_str!("page.js")
    )
}

/// The chart of a page, which has exactly one. `names` is the markup to the left of the lanes, and `drawing` is SVG of `height` pixels.
pub fn chart(names: &str, scale: TimeScale, height: usize, drawing: &str) -> String {
    let mut out = String::from("<section class=\"chart\"><div class=\"tools\"><span>Stretch</span>");
    for zoom in [1, 2, 4, 8] {
        let _ = write!(out, "<button type=\"button\" data-zoom=\"{zoom}\">{zoom}×</button>");
    }
    let TimeScale { mended_us, end_us, mended_at } = scale;
    let _ = write!(out, r#"</div><div class="frame"><div class="names">{names}</div><div class="scroll" id="scroll">"#);
    let _ = write!(out, r#"<svg id="plot" class="plot" height="{height}" role="img" aria-label="The run" "#);
    let _ = write!(out, r#"data-mended-us="{mended_us}" data-end-us="{end_us}" data-mended-at="{mended_at:.3}">"#);
    out.push_str(include_str!("patterns.svg"));
    out.push_str(drawing);
    // Where the pointer is; the script moves it.
    out.push_str(r#"<line id="now" y1="20" y2="100%" visibility="hidden"/></svg>"#);
    out + "</div></div></section>\n"
}
