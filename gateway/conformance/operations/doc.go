// Package operations checks that the commands in the documentation still work. It runs the pages in docs/operations and
// manifests/systemd. It has tests only.
//
// A page's bash blocks form one script, which runs from top to bottom and stops at the first failure. Blocks in other
// languages are not run. An HTML comment that begins with "run" is part of the script too; it holds checks that readers
// need not see.
//
// The pages' machines m1, m2 and m3 are all this machine. Addresses and folders are replaced (see [machines]). ssh runs
// its command locally. systemctl runs the unit in manifests/systemd, with the unit's env file.
package operations
