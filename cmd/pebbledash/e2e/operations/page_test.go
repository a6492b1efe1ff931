package operations

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// block holds a snippet of shell commands from a documentation page.
type block struct {
	// line is the number of the block's first line in the page.
	line int
	text string
}

// caseMarker matches the hidden line that begins a case.
var caseMarker = regexp.MustCompile(`^<!-- case ([a-z0-9-]+) -->$`)

// pageCase is a part of a page that runs as one script, on new machines.
type pageCase struct {
	name   string
	blocks []block
}

// parsePage returns the cases of a page. The blocks above the first marker are a case with the given name.
func parsePage(name, page string) ([]pageCase, error) {
	ends := map[string]string{"```bash": "```", "<!-- run": "-->"}
	cases := []pageCase{{name: name}}
	end := ""
	number := 0
	for line := range strings.Lines(page) {
		number++
		word := strings.TrimRight(line, " \n")
		current := &cases[len(cases)-1]
		switch {
		case end == "skip":
			if word == "```" {
				end = ""
			}
		case end != "" && word == end:
			end = ""
		case end != "":
			current.blocks[len(current.blocks)-1].text += line
		case ends[word] != "":
			end = ends[word]
			current.blocks = append(current.blocks, block{line: number + 1})
		case strings.HasPrefix(word, "```"):
			end = "skip"
		case strings.HasPrefix(word, "<!-- case"):
			match := caseMarker.FindStringSubmatch(word)
			if match == nil {
				return nil, fmt.Errorf("line %d does not match %s", number, caseMarker)
			}
			cases = append(cases, pageCase{name: match[1]})
		}
	}
	if end != "" {
		return nil, fmt.Errorf("the block that ends with %q has no end", end)
	}
	if len(cases) > 1 && len(cases[0].blocks) == 0 {
		cases = cases[1:]
	}
	for _, c := range cases {
		if len(c.blocks) == 0 {
			return nil, fmt.Errorf("the case %s has nothing to run", c.name)
		}
	}
	return cases, nil
}

// script joins blocks into a script that reports the line at which it fails.
func script(blocks []block) string {
	var b strings.Builder
	b.WriteString("set -Eeuo pipefail\ntrap 'echo \"the block at line $page_line fails at: $BASH_COMMAND\" >&2' ERR\n")
	for _, one := range blocks {
		fmt.Fprintf(&b, "page_line=%d\n%s\n", one.line, one.text)
	}
	return b.String()
}

func TestParsePage(t *testing.T) {
	for page, want := range map[string][]pageCase{
		"# Page\n\n```bash\na\nb\n```\n\n```text\nc\n```\n<!-- run\nd\n-->\n": {{"page", []block{{4, "a\nb\n"}, {12, "d\n"}}}},

		"```bash\na\n```\n<!-- case two -->\n```bash\nb\n```\n": {{"page", []block{{2, "a\n"}}}, {"two", []block{{6, "b\n"}}}},

		"# Page\n<!-- case one -->\n```bash\na\n```\n": {{"one", []block{{4, "a\n"}}}},
	} {
		cases, err := parsePage("page", page)
		require.NoError(t, err)
		require.Equal(t, want, cases)
	}

	for _, broken := range []string{
		"# Page\n", "```bash\na\n", "```text\na\n", "<!-- run\na\n",
		"```bash\na\n```\n<!-- case empty -->\n", "<!-- case two words -->\n```bash\na\n```\n",
	} {
		_, err := parsePage("page", broken)
		require.Error(t, err, broken)
	}
}
