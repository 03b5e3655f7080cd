import js from "@eslint/js";

const HTML_PARSERS = ["innerHTML", "outerHTML", "insertAdjacentHTML", "setHTMLUnsafe", "srcdoc"];

export default [
  js.configs.recommended,
  {
    rules: {
      // TypeScript checks names, and knows the globals of browsers and of Node.js.
      "no-undef": "off",
      eqeqeq: "error",
      "prefer-const": "error",
      "no-eval": "error",
      "no-restricted-properties": ["error", ...HTML_PARSERS.map((property) => ({ property }))],
    },
  },
];
