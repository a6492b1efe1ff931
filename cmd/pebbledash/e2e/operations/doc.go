// Package operations checks that the commands in the documentation work, by running them. It covers the Markdown pages
// in docs/operations, and each page in docs that has a hidden check or a case. It has only tests.
//
// The bash blocks of a case are joined into one script, which stops at the first failure. A page can add checks that
// are hidden from its readers, in HTML comments that begin with "run". Blocks marked sh are for kubeadm and the chart:
// package nodes runs those.
//
// A page is one case, and has the name of its file. The line "<!-- case NAME -->" begins another case, which runs on new
// machines. [optionsOfCases] holds what a case needs besides.
//
// The pages describe three machines: m1, m2 and m3. The tests simulate all three on the local machine, by rewriting
// addresses and folders (see [machines]). A fake ssh runs its command locally. A fake systemctl starts the server from
// the unit file and env file in manifests/systemd.
package operations
