// The form that assigns a file's columns, labels and units to a task's, and the mapping file that it stands for.
import { choice, el, field, fold } from "./ui.js";

const MAX_SHOWN_CATEGORIES = 12;
const NUMBER = { type: "number", step: "any", required: false };
const splitLines = (text) => text.split("\n").map((line) => line.trim()).filter(Boolean);

const select = (name, label, options) =>
  el("div.field", el("label.form-label", { for: name }, label),
    el("select.form-control", { id: name, name }, Object.entries({ "": "Automatic", ...options }).map(([value, text]) => el("option", { value }, text))));

function listSettings({ is_number: isNumber, unit, categories, may_be_absent: mayBeAbsent }, key) {
  const shown = categories.slice(0, MAX_SHOWN_CATEGORIES).join(", ") + (categories.length > MAX_SHOWN_CATEGORIES ? ", …" : "");
  const example = categories.length > 0 ? `The task's values: ${shown}` : "For example: undetectable = 0";
  return [
    el("div.fields",
      field(key("values"), "Translations", `One per line, as: yours = the task's. ${example}`, { required: false, rows: 2 }, "textarea"),
      field(key("missingValues"), "Missing values", "Your codes for an unknown value, one per line.", { required: false, rows: 2 }, "textarea")),
    isNumber && el("div.fields",
      field(key("unit"), "Your unit", unit && `The task's is ${unit}.`, { required: false }),
      field(key("factor"), "Factor", "Converts to the task's unit.", { ...NUMBER, placeholder: 1 }),
      field(key("offset"), "Offset", "Is added after the factor.", { ...NUMBER, placeholder: 0 }),
      select(key("decimalChar"), "Decimal mark", { ".": "Point", ",": "Comma" }),
      select(key("groupChar"), "Thousands mark", { ".": "Point", ",": "Comma", "'": "Apostrophe", " ": "Space" })),
    choice(key("confirmed"), "true", false, "The values are right", "You have checked those that the page doubts."),
    mayBeAbsent && choice(key("absent"), "true", false, "Not recorded", "Your hospital does not have this column."),
  ];
}

function parseTranslations(role, text) {
  return splitLines(text).map((line) => {
    // A value can have an equals sign of its own, as in ">=65".
    const parts = line.match(/^(.*?)\s+=\s+(.+)$/) ?? line.match(/^([^=]*)=(.+)$/);
    if (!parts) throw new Error(`The translation “${line}” for ${role} needs the form: yours = the task's.`);
    return `${JSON.stringify(parts[1].trim())} = ${JSON.stringify(parts[2].trim())}`;
  });
}

// JSON's strings, numbers and arrays are TOML too.
const FORMATS = {
  name: JSON.stringify, unit: JSON.stringify, decimalChar: JSON.stringify, groupChar: JSON.stringify,
  factor: Number, offset: Number, confirmed: Boolean, absent: Boolean,
  missingValues: (text) => JSON.stringify(splitLines(text)),
};

// `wanted` are the task's columns. `toToml` takes the data of the form that holds `content`.
export function buildMapping(wanted) {
  const keyOf = (index) => (name) => `column-${index}-${name}`;
  const content = [
    wanted.map((column, index) => {
      const hint = [column.description, column.unit && `In ${column.unit}.`].filter(Boolean).join(" ");
      return el("div.mapping", { role: "group", "aria-label": `Column ${column.role}` },
        field(keyOf(index)("name"), column.role, hint, { required: false, list: "found-columns", placeholder: "Found by its name" }),
        (column.is_number || column.may_be_absent || column.categories.length > 0) && fold("Settings", listSettings(column, keyOf(index))));
    }),
    field("max_left_out", "May be left out", "The percentage of rows that the task may reject or truncate.", { ...NUMBER, min: 0, max: 100, placeholder: 25 }),
  ];
  const toToml = (values) => [
    ...(values.get("max_left_out") ? [`max_left_out = ${values.get("max_left_out") / 100}`] : []),
    ...wanted.flatMap(({ role }, index) => {
      const read = (name) => values.get(keyOf(index)(name)) ?? "";
      const keys = Object.entries(FORMATS).filter(([name]) => read(name)).map(([name, format]) => `${name} = ${format(read(name))}`);
      const translations = parseTranslations(role, read("values")).map((line) => `values.${line}`);
      return [...keys, ...translations].map((line) => `${JSON.stringify(role)}.${line}`);
    }),
  ].join("\n");
  return { content, toToml };
}
