// ESLint's rules for the dashboard and its tests. It imports nothing, so ESLint may be installed anywhere.

const BROWSER = `AbortSignal Node Response URLSearchParams addEventListener document fetch localStorage location
  matchMedia reportError scrollTo setInterval window`;

const RULES = `array-callback-return eqeqeq no-cond-assign no-const-assign no-constant-binary-expression
  no-constant-condition no-dupe-else-if no-dupe-keys no-duplicate-imports no-empty no-eval no-implied-eval
  no-import-assign no-new-func no-redeclare no-script-url no-self-assign no-self-compare no-undef no-unreachable
  no-unsafe-negation no-unsafe-optional-chaining no-unused-vars no-var prefer-const use-isnan valid-typeof`;

const MARKUP_SINKS = "innerHTML outerHTML insertAdjacentHTML setHTMLUnsafe createContextualFragment srcdoc";

const each = (words, value) => Object.fromEntries(words.split(/\s+/).map((word) => [word, value]));

export default [
  {
    languageOptions: { ecmaVersion: 2022, sourceType: "module", globals: each(BROWSER, "readonly") },
    rules: {
      ...each(RULES, "error"),
      "no-restricted-properties": [
        "error",
        ...MARKUP_SINKS.split(" ").map((property) => ({
          property,
          message: "Text must stay text; use h() from dom.js.",
        })),
      ],
    },
  },
];
