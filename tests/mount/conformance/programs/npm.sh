# npm installs a package with its commands, and runs them.
cd "$M"
mkdir --parents tool app
echo '{"name": "tool", "version": "1.0.0", "bin": "tool.js"}' > tool/package.json
printf '#!/usr/bin/env node\nconsole.log("ran")\n' > tool/tool.js
(cd tool && npm pack --silent)
cd app
echo '{"name": "app", "version": "1.0.0", "scripts": {"start": "tool"}}' > package.json
npm install --silent --offline --no-audit --no-fund ../tool/tool-1.0.0.tgz
npm start --silent
npm ls --parseable | wc --lines
npm uninstall --silent --offline --no-audit --no-fund tool
ls node_modules 2>/dev/null || true
