// The API's messages also serve commands, so they name options and keys of a mapping file. Here they name controls.

const COLUMNS = "“Columns, labels and units”";
const KEYS = {
  missingValues: "Missing values", decimalChar: "Decimal mark", groupChar: "Thousands mark",
};
const REPLACEMENTS = [
  [/the site is paused while .* exists; run `collegium hospital resume`/g, "the site is paused; resume it under “Status and pause”"],
  [/: `collegium hospital waive \S+`/g, " with “Review the approval” on the task's page"],
  [/run `collegium hospital waive \S+`/g, "waive again with “Review the approval” on the task's page"],
  [/`collegium hospital tasks`/g, "the inbox"],
  [/add `--use (\w+)`/g, "tick that use under “More options”"],
  [/with `--accept-weights ([a-z-]+)`/g, "again, and tick that you trust the $1"],
  [/more --rounds/g, "more “Rounds”"],
  [/^query\.(\w)(\w*): Input/, (_, first, rest) => `“${first.toUpperCase()}${rest}”`],
  // Advice for a task's author.
  [/ \(in Python[^)]*\)|\. For a table of features, draft with --kind/g, ""],
  [/, or give its name or absent = true in a mapping file/g, ", or tick “Not recorded” there"],
  [/pass --column/g, "use --column"],
  [/--column (\S+?)=NAME --column (\S+?)=NAME/g, "the fields “$1” and “$2”"],
  [/--column (\S+?)=([^\s,;]*[^\s,;.])/g, (_, role, name) => `${name === "NAME" ? "" : `${name} in `}the field “${role}”`],
  [/--column (\w+)/g, "the field “$1”"],
  [/the fields? “[^”]+”(?: and “[^”]+”)?/, `$& under ${COLUMNS}`],
  [/start a mapping file \(--mapping\) with `max_left_out = ([\d.]+)`/g, (_, share) => `enter ${Math.round(100 * share)} as “May be left out” under ${COLUMNS}`],
  [/pass a mapping file \(--mapping\)/g, `use ${COLUMNS}`],
  [/^the mapping:/, `${COLUMNS}:`],
  [/ in (?:the|a) mapping(?: file)?/g, " in that column's settings"],
  [/set confirmed = true/g, "tick “The values are right”"],
  [/(under|a factor,) values/g, "$1 “Translations”"],
  [/\b(missingValues|decimalChar|groupChar)\b/g, (key) => `“${KEYS[key]}”`],
  [/pass (--one-row-per-person|--revoke-others|--refresh)/g, "choose $1"],
  [/--one-row-per-person/g, "“No person has several rows”"],
  [/--revoke-others/g, "“Other patients”"],
  [/--refresh/g, "“A later export of the same patients”"],
];

export const reword = (message) => REPLACEMENTS.reduce((text, [pattern, replacement]) => text.replace(pattern, replacement), message);
