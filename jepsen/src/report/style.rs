//! CSS for the HTML report of a fault-injection run and its SVG charts, with light and dark themes.

/// Colour variables. The series colours `--c0` to `--c5` are distinguishable in both themes.
/// `--open` marks an outcome or verdict that is unknown.
pub(super) const COLOURS: &str = "
:root{--background:#fff;--text:#1c2127;--faint:#68707a;--line:#d9dde2;--panel:#f5f6f8;
--c0:#2563ae;--c1:#c2571a;--c2:#2c8a57;--c3:#8b4fa8;--c4:#b08900;--c5:#4b8c9e;
--fault:#e5484d;--good:#23834f;--bad:#c8303a;--open:#9a6a00}
@media(prefers-color-scheme:dark){:root{--background:#15181c;--text:#e4e7eb;--faint:#98a1ab;
--line:#343a42;--panel:#1e2227;--c0:#6aa5ea;--c1:#ef8f52;--c2:#5fc48c;--c3:#c48be0;--c4:#dcb53c;
--c5:#7fc3d6;--fault:#ff6b70;--good:#5fc48c;--bad:#ff7b82;--open:#dcb53c}}";

/// Chart styles. The classes `sN` and `fN` stroke and fill with series colour N. `idle` marks
/// a period without a Raft leader.
pub(super) const CHART: &str = "
svg{font:12px system-ui,sans-serif}
svg text{fill:var(--text)}svg .faint{fill:var(--faint)}
svg .grid{stroke:var(--line);stroke-width:1}
svg .fault{fill:var(--fault);fill-opacity:.13}
svg .fault-number{fill:var(--fault);font-weight:600}
svg path{fill:none;stroke-width:1.6;stroke-linejoin:round}
svg .thin{stroke-width:1;stroke-opacity:.6;stroke-dasharray:3 2}
svg .s0{stroke:var(--c0)}svg .s1{stroke:var(--c1)}svg .s2{stroke:var(--c2)}
svg .s3{stroke:var(--c3)}svg .s4{stroke:var(--c4)}svg .s5{stroke:var(--c5)}
svg .f0{fill:var(--c0)}svg .f1{fill:var(--c1)}svg .f2{fill:var(--c2)}
svg .f3{fill:var(--c3)}svg .f4{fill:var(--c4)}svg .f5{fill:var(--c5)}
svg .good{fill:var(--good)}svg .bad{fill:var(--bad)}svg .open{fill:var(--open)}
svg .idle{fill:var(--line)}";

pub(super) const PAGE: &str = "
body{margin:0 auto;max-width:1080px;padding:24px;background:var(--background);color:var(--text);
font:15px/1.5 system-ui,sans-serif}
h1{font-size:26px;margin:0 0 4px}h2{font-size:18px;margin:32px 0 8px}
p{margin:6px 0}.faint{color:var(--faint)}code{font:13px ui-monospace,monospace}
.valid{color:var(--good)}.invalid{color:var(--bad)}.unknown{color:var(--open)}
.reason{border-left:4px solid var(--bad);background:var(--panel);padding:10px 14px;margin:14px 0}
.unknown-reason{border-color:var(--open)}
table{border-collapse:collapse;width:100%;font-size:14px}
td,th{text-align:left;padding:5px 12px 5px 0;border-bottom:1px solid var(--line);vertical-align:top}
td.number,th.number{text-align:right;font-variant-numeric:tabular-nums;white-space:nowrap}
svg{width:100%;height:auto;display:block;margin:8px 0}
details{border:1px solid var(--line);border-radius:6px;margin:8px 0;padding:6px 12px}
summary{cursor:pointer}pre{overflow:auto;max-height:480px;font:12px/1.45 ui-monospace,monospace}";
