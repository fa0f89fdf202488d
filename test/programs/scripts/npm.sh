# This project is installed from npm's cache, and some of its tests run there.
cp -r "$REPOSITORY"/{package.json,package-lock.json,tsconfig.json,src,test,scripts} .
# Install on local disk first, to fill npm's cache.
if [ "$TRANSPORT" = none ]; then from=--prefer-offline; else from=--offline; fi
said=$(npm ci "$from" --no-audit --no-fund --loglevel=error)
# Strip timings from the output.
echo "${said% in *}"
find node_modules ! -type d | wc -l
node_modules/.bin/mocha --import=tsx --reporter=dot test/raft/core.test.ts test/raft/cases.test.ts | grep -o '[0-9]* passing'
