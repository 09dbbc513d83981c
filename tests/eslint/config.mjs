// Run from the repository's root, as `make check` does.
import js from "@eslint/js";
import globals from "globals";

export default [
  { ignores: ["**/node_modules", ".venv", "var", "build", "dist"] },
  js.configs.recommended,
  { rules: { eqeqeq: ["error", "smart"], "no-eval": "error", "no-implied-eval": "error", "no-var": "error" } },
  { files: ["**/static/*.js"], languageOptions: { globals: globals.browser } },
  {
    files: ["orchestrator/dashboard/static/*.js"],
    languageOptions: { sourceType: "script", globals: { Idiomorph: "readonly", SimpleWebAuthnBrowser: "readonly" } },
  },
  { files: ["contracts/**", "tests/**"], languageOptions: { globals: globals.node } },
];
