package main

import (
	"errors"
	"fmt"
	"go/types"
	"io"
	"maps"
	"os"
	"slices"
	"strings"
)

const (
	releasesFile   = "benchmarks/peers/releases.txt"
	exceptionsFile = ".ci/api-changes"

	// firstStable is the first release that promised a stable API. The changes that led up to it cannot be taken back.
	firstStable = "a36191b"
)

// roots are the folders whose packages keep their API.
var roots = []string{"cmd", "gateway", "storage", "pkg/clock"}

func main() {
	if err := run(os.Stderr); err != nil {
		fmt.Fprintln(os.Stderr, "error:", err)
		os.Exit(1)
	}
}

func run(out io.Writer) error {
	releases, err := os.ReadFile(releasesFile)
	if err != nil {
		return err
	}
	exceptions, err := os.ReadFile(exceptionsFile)
	if err != nil {
		return err
	}
	libraries, err := compiledLibraries("./cmd/pebbledash/app/...", "./gateway/...", "./storage/...", "./pkg/clock")
	if err != nil {
		return err
	}
	today, err := newTree(os.DirFS("."), libraries).exported(roots)
	if err != nil {
		return err
	}
	var history []release
	for _, commit := range strings.Fields(string(releases)) {
		files, err := filesAt(commit)
		if err != nil {
			return err
		}
		objects, err := newTree(files, libraries).exported(roots)
		if err != nil {
			return fmt.Errorf("%s: %w", commit, err)
		}
		history = append(history, release{commit, objects})
	}
	return check(out, history, today, parseExceptions(string(exceptions)))
}

// release is the API of a commit.
type release struct {
	commit  string
	objects map[string]types.Object
}

// exception accepts that a name has changed since a release.
type exception struct{ name, commit string }

// parseExceptions reads lines of a name and commits.
func parseExceptions(text string) (exceptions []exception) {
	for line := range strings.Lines(text) {
		line, _, _ = strings.Cut(line, "#")
		words := strings.Fields(line)
		for i := 1; i < len(words); i++ {
			exceptions = append(exceptions, exception{words[0], words[i]})
		}
	}
	return exceptions
}

// check prints the changes that no exception covers, and the exceptions that cover nothing. The history is oldest first.
func check(out io.Writer, history []release, today map[string]types.Object, exceptions []exception) error {
	stable := slices.IndexFunc(history, func(r release) bool { return r.commit == firstStable })
	var errBroken, errUnused error
	used := map[exception]bool{}
	for i, old := range history {
		changes := compare(old.objects, today)
		if i < stable {
			for name := range compare(old.objects, history[stable].objects) {
				delete(changes, name)
			}
		}
		for _, name := range slices.Sorted(maps.Keys(changes)) {
			if e := (exception{name, old.commit}); slices.Contains(exceptions, e) {
				used[e] = true
				continue
			}
			fmt.Fprintf(out, "%s %s: %s\n", name, old.commit, changes[name])
			errBroken = errors.New("these changes break programs that were written for a release: keep the old API beside the new one")
		}
	}
	for _, e := range exceptions {
		if !used[e] {
			fmt.Fprintf(out, "%s %s: needs no exception\n", e.name, e.commit)
			errUnused = errors.New("remove the exceptions that are not needed from " + exceptionsFile)
		}
	}
	return errors.Join(errBroken, errUnused)
}
