//go:build linux

package main

import (
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// withoutResult has the modes that need no kept result, each with the page and the words that justify it.
var withoutResult = map[string]struct{ page, words string }{
	compareMode:  {"../CONTRIBUTING.md", "benchmarks/run.sh compare"}, // It measures a change, and not the product.
	"compaction": {"../docs/history.md", "benchmarks/run.sh compaction"},
}

// TestResultsArePublished checks that each mode has a kept result, and that a page of docs/ links to each such result.
func TestResultsArePublished(t *testing.T) {
	read := func(path string) string {
		text, err := os.ReadFile(path)
		require.NoError(t, err)
		return string(text)
	}
	glob := func(pattern string) []string {
		paths, err := filepath.Glob(pattern)
		require.NoError(t, err)
		return paths
	}

	for _, mode := range append(slices.Sorted(maps.Keys(modes)), "grid", "wide", "kubemark", "ordinary", "mirror") {
		if use, ok := withoutResult[mode]; ok {
			if !strings.Contains(read(use.page), use.words) {
				t.Errorf("%s no longer uses the mode %s: publish a result, or delete the mode", use.page, mode)
			}
		} else if len(glob("results/"+mode+".txt"))+len(glob("results/"+mode+"-[0-9].txt")) == 0 {
			t.Errorf("the mode %s has no result: publish one (-save), or delete the mode", mode)
		}
	}

	var pages strings.Builder
	for _, path := range slices.Concat(glob("../docs/*.md"), glob("../docs/*/*.md")) {
		pages.WriteString(read(path))
	}
	for _, path := range glob("results/*.txt") {
		if !strings.Contains(pages.String(), "/benchmarks/"+path+")") {
			t.Errorf("no page of docs/ links to %s: cite the result, or delete it", path)
		}
	}
}
