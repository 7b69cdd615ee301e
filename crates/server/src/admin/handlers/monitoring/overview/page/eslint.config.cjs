// The scripts share one scope, so tsc, which sees them together, checks their global names.
module.exports = [
  {
    files: ["*.js"],
    languageOptions: { sourceType: "script" },
    rules: {
      ...require("@eslint/js").configs.recommended.rules,
      "no-undef": "off",
      "no-unused-vars": ["error", { vars: "local" }],
      eqeqeq: "error",
      "no-restricted-properties": [
        "error",
        ...["innerHTML", "outerHTML", "insertAdjacentHTML"].map(property => ({
          property,
          message: "Names come from clients; set them as text.",
        })),
      ],
    },
  },
];
