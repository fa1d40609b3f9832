import js from "@eslint/js";
import globals from "globals";

// The web UIs are .js modules. Tests and configuration that run in Node.js are .mjs modules.
export default [
  js.configs.recommended,
  { files: ["**/*.js"], languageOptions: { globals: globals.browser } },
  { files: ["**/*.mjs"], languageOptions: { globals: globals.node } },
];
