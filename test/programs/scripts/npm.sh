# This project is installed from npm's cache, and some of its tests run there.
cp -r "$REPOSITORY"/{package.json,package-lock.json,tsconfig.json,src,test,scripts} .
# On a disk first, which puts into the cache what is not there yet.
if [ "$TRANSPORT" = none ]; then from=--prefer-offline; else from=--offline; fi
said=$(npm ci "$from" --no-audit --no-fund --loglevel=error)
# Without how long it took.
echo "${said% in *}"
find node_modules ! -type d | wc -l
node_modules/.bin/mocha --import=tsx --reporter=dot test/raft/core.test.ts test/raft/cases.test.ts | grep -o '[0-9]* passing'
