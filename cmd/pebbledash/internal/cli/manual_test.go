package cli

import (
	"regexp"
	"strings"
	"testing"

	"github.com/spf13/pflag"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app/options"
)

// The manual lists every flag of --help and every command, and escapes everything that troff would interpret.
func TestManual(t *testing.T) {
	code, page, stderr := runMain(t, nil, "man")
	require.Zero(t, code, stderr)
	for _, set := range options.New().Flags().FlagSets {
		set.VisitAll(func(f *pflag.Flag) {
			if f.Name != "help" {
				require.Contains(t, page, `\-\-`+strings.ReplaceAll(f.Name, "-", `\-`), "--%s", f.Name)
			}
		})
	}
	require.Contains(t, page, `.SS "pebbledash backup create `)
	require.Contains(t, page, `Directory of this member's data. (default ${name}.etcd)`)
	require.NotContains(t, page, `experimental\-`)
	for line := range strings.Lines(page) {
		if strings.HasPrefix(line, ".") || strings.HasPrefix(line, "'") {
			require.Regexp(t, `^\.(TH|SH|SS|TP|PP|B)( "([^"]|"")*")*\n$`, line)
		}
		require.Empty(t, regexp.MustCompile(`\\[^-e&]`).FindString(line), line)
	}
}

// The completion script for each shell calls the program to get completions.
func TestCompletion(t *testing.T) {
	for _, shell := range []string{"bash", "fish", "zsh"} {
		code, script, stderr := runMain(t, nil, "completion", shell)
		require.Zero(t, code, stderr)
		require.Contains(t, script, "__complete")
	}
	code, _, stderr := runMain(t, nil, "completion", "tcsh")
	require.Equal(t, exitUsage, code)
	require.Contains(t, stderr, "requires one argument: bash, fish or zsh")

	for typed, want := range map[string]string{"--data-d": "--data-dir", "mig": "migrate", "--experimental-w": ""} {
		code, answer, stderr := runMain(t, nil, "__complete", typed)
		require.Zero(t, code, stderr)
		first, _, _ := strings.Cut(answer, "\t")
		if want == "" {
			require.NotContains(t, answer, "--")
			continue
		}
		require.Equal(t, want, first)
	}
}
