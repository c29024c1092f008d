// Checks the scripts of the web console with ESLint and with the TypeScript compiler (`checkJs`, `strict`), and that the
// files in its `vendor/` folder are those of the pinned packages. To upgrade one, raise its version and copy its files.
//
//   npm ci --prefix tests/jslint && node tests/jslint/check.js
//
// The `tsc` program also reports errors in every file that a checked file imports. This script uses the compiler's API
// instead, so that the files in EXEMPT supply their inferred types but are not checked themselves.

import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import js from "@eslint/js";
import { ESLint } from "eslint";
import globals from "globals";
import { API, formatDiagnostics, ModuleKind, ModuleResolutionKind, ScriptTarget } from "typescript/sync";

const FOLDER = join(import.meta.dirname, "../../crates/api/http/src/console");

/** Scripts without type annotations. Do not add to this list. */
const EXEMPT = new Set([
  "activity.js", "blobs.js", "chart.js", "dom.js", "figures.js", "finder.js", "format.js", "keys.js", "login.js", "main.js",
  "nodes.js", "overview.js", "queues.js", "server.js", "shards.js", "slow.js", "terminal.js", "used.js", "value.js",
]);

/** The files in `vendor/`, and their originals in `node_modules`. */
const VENDORED = {
  "uPlot.iife.min.js": "uplot/dist/uPlot.iife.min.js",
  "uPlot.min.css": "uplot/dist/uPlot.min.css",
  "uPlot.txt": "uplot/LICENSE",
};

/** Returns a line for each file in `vendor/` that differs from its original. */
function checkVendored() {
  const original = (path) => readFileSync(new URL(`node_modules/${path}`, import.meta.url));
  const changed = Object.entries(VENDORED).filter(([name, path]) => !readFileSync(join(FOLDER, "vendor", name)).equals(original(path)));
  return changed.map(([name, path]) => `vendor/${name} differs from node_modules/${path}\n`).join("");
}

/**
 * Returns ESLint's report, which is empty if there are no problems.
 * @param {string[]} paths
 */
async function lint(paths) {
  const eslint = new ESLint({
    cwd: FOLDER,
    overrideConfigFile: true,
    overrideConfig: [js.configs.recommended, {
      languageOptions: { globals: globals.browser },
      rules: { "eqeqeq": "error", "no-var": "error", "prefer-const": ["error", { destructuring: "all" }], "no-alert": "error" },
    }],
  });
  return (await eslint.loadFormatter()).format(await eslint.lintFiles(paths));
}

/**
 * Returns the compiler's report, which is empty if there are no problems.
 * @param {string[]} paths
 */
function checkTypes(paths) {
  using api = new API();
  const program = api.createProgram(paths, {
    allowJs: true, checkJs: true, strict: true, noEmit: true, types: [],
    target: ScriptTarget.ESNext, module: ModuleKind.ESNext, moduleResolution: ModuleResolutionKind.Bundler,
  });
  const errors = [
    ...program.getConfigFileParsingDiagnostics(),
    ...program.getProgramDiagnostics(),
    ...program.getSyntacticDiagnostics(paths),
    ...program.getSemanticDiagnostics(paths),
    ...program.getGlobalDiagnostics(),
  ];
  return formatDiagnostics(errors, program);
}

const paths = readdirSync(FOLDER).filter((name) => name.endsWith(".js") && !EXEMPT.has(name)).map((name) => join(FOLDER, name));
const report = (await lint(paths)) + checkTypes(paths) + checkVendored();
console.log(report || `No problems in ${paths.length} scripts.`);
process.exitCode = report ? 1 : 0;
