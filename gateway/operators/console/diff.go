package console

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"strings"

	"github.com/rogpeppe/go-internal/diff"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/pebbledash/pebbledash/gateway/historyclient"
	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/gateway/objects"
	"github.com/pebbledash/pebbledash/storage/member"
)

const (
	// maxComparedLines limits the lines of a version that are compared. maxDiffRows limits the rows that are shown.
	maxComparedLines = 200_000
	maxDiffRows      = 10_000
)

// Kinds of lines.
const (
	same    = "same"
	removed = "removed"
	added   = "added"
	gap     = "gap"
)

// line is one row of a diff. It shows a line from one version, or from both versions side by side.
type line struct {
	Kind, Before, After     string
	BeforeLine, AfterLine   int // line numbers; 0 if this row shows no line of that version
	BeforeClass, AfterClass string
}

type diffPage struct {
	Key, From, To string
	Before, After *historypb.Version
	SideBySide    bool
	Lines         []line
	// Redacted is set if the page hides secret values. Reveal is set if the user has asked to see them.
	Redacted, Reveal bool
	Note             string
	// Truncated is set if only the start of a long value is compared. TruncatedYAML is the same for an object.
	Truncated, TruncatedYAML bool
	// HasMoreRows is set if Lines has only the start of the difference.
	HasMoreRows bool
	// isRestorable is set if the earlier version is an object that decodes completely.
	isRestorable bool
	// MayHideChange is set if the versions may differ in fields that this binary does not know.
	MayHideChange   bool
	PredatesHistory bool
	Head            *historypb.Head
	RestoreCommand  string
	// PrevFrom and PrevTo are the revisions that the link "Previous change" compares.
	PrevFrom, PrevTo int64
}

// diff builds the page that compares two versions of a key. Each is selected by a time or a revision.
func (c *console) diff(r *http.Request) (string, any, error) {
	q := r.URL.Query()
	key := []byte(q.Get("key"))
	req := &member.VersionsRequest{Key: key}
	var errs [2]error
	req.From, errs[0] = c.parseStart(q.Get("from"))
	req.To, errs[1] = c.momentOf(q.Get("to"))
	if err := errors.Join(errs[:]...); err != nil {
		return "", nil, err
	}
	p := diffPage{Key: string(key), From: q.Get("from"), To: q.Get("to"), SideBySide: q.Get("view") != "lines", Reveal: q.Get("reveal") == "yes"}
	err := c.History(r.Context(), callerOf(r), req,
		func(h *historypb.Head) error {
			if err := checkEnds(periodOf(h, req.From, req.To)); err != nil {
				return err
			}
			p.Head = h
			p.PredatesHistory = h.From < h.Since
			return nil
		},
		func(v *historypb.Version) error {
			if v.Revision <= p.Head.From {
				p.Before = v
			}
			p.After = v
			return nil
		})
	if err != nil {
		return "", nil, err
	}
	if p.After == nil {
		return "", nil, notFoundAt(p.Head, p.Key)
	}
	p.compare(c.linesOf(&p))
	if v := p.Before; v != nil {
		p.PrevFrom, p.PrevTo = revisionsAround(p.Head, v.Revision)
		if p.isRestorable {
			p.RestoreCommand = c.restoreCommand(p.Key, p.PrevTo, v.Value)
		}
		// Only a change of the deletion timestamp can be an action.
		if p.isRestorable && (objects.HasDeletionTimestamp(v.Value) || objects.HasDeletionTimestamp(p.After.Value)) {
			describer := historyclient.Describer{Prefix: c.prefix, IsLimited: true}
			describer.Describe(v)
			for _, a := range historyclient.Actions(c.prefix, []*historyclient.Record{describer.Describe(p.After)}) {
				p.RestoreCommand = c.command("apply", a.UndoArgs...)
			}
		}
	}
	return "What changed in " + c.shortKey(p.Key), p, nil
}

// linesOf returns the lines of both versions. It hides secrets unless Reveal is set.
func (c *console) linesOf(p *diffPage) (a, b []string) {
	before, plainBefore, secretBefore := c.contentOf(p, p.Before)
	after, plainAfter, secretAfter := c.contentOf(p, p.After)
	p.MayHideChange = before != nil && after != nil && objects.MayHideChange(p.Before.Value, p.After.Value)
	isSecret := secretBefore || secretAfter
	p.Redacted = isSecret && !p.Reveal
	textBefore, textAfter, truncated, err := objects.Texts(before, after, p.Reveal, maxYAMLBytes)
	if err != nil {
		p.Note = err.Error()
		return nil, nil
	}
	if p.Redacted && plainBefore+plainAfter != "" {
		p.Note = "This is a secret."
		return nil, nil
	}
	p.TruncatedYAML = p.TruncatedYAML || truncated
	return p.split(cmp.Or(plainBefore, string(textBefore))), p.split(cmp.Or(plainAfter, string(textAfter)))
}

// split returns the lines of a text without their newlines, up to maxComparedLines.
func (p *diffPage) split(text string) []string {
	if text == "" {
		return nil
	}
	lines := strings.SplitN(strings.TrimSuffix(text, "\n"), "\n", min(strings.Count(text, "\n"), maxComparedLines)+1)
	p.TruncatedYAML = p.TruncatedYAML || len(lines) > maxComparedLines
	return lines[:min(len(lines), maxComparedLines)]
}

// contentOf returns a version as an object or as text. For a deletion it returns neither.
func (c *console) contentOf(p *diffPage, v *historypb.Version) (obj *unstructured.Unstructured, text string, isSecret bool) {
	if v == nil || v.Deleted {
		return nil, "", false
	}
	obj, err := objects.DecodeLimited(v.Value)
	isSecret = c.isSecretKey(v.Key) || mayBeSecret(v.Value, obj, err)
	p.isRestorable = p.isRestorable || (v == p.Before && err == nil)
	var enc *objects.EncryptedError
	switch {
	case obj != nil && isSecret && !objects.IsSecret(obj):
		text, truncated := asYAML(obj.Object)
		p.TruncatedYAML = p.TruncatedYAML || truncated
		return nil, text, true
	case obj != nil:
		return obj, "", isSecret
	case errors.As(err, &enc):
		p.Note = "These versions cannot be compared: " + err.Error() + "."
		return nil, "", false
	}
	text, truncated := textOrHexDump(v.Value, maxShownBytes)
	p.Truncated = p.Truncated || truncated
	return nil, text, isSecret
}

// compare fills p.Lines with a diff of a and b, including context lines. It takes O(n log n) time.
func (p *diffPage) compare(a, b []string) {
	_, hunks, _ := strings.Cut(string(diff.Diff("", joinLines(a), "", joinLines(b))), "\n@@ ")
	if hunks == "" {
		return
	}
	for hunk := range strings.SplitSeq(hunks, "\n@@ ") {
		p.addHunk(a, b, hunk)
	}
}

// joinLines returns a text in which each of the lines ends with one newline.
func joinLines(lines []string) []byte {
	if len(lines) == 0 {
		return nil
	}
	return append([]byte(strings.Join(lines, "\n")), '\n')
}

// addHunk adds a hunk of a unified diff of a and b. It begins after the first "@@ ".
func (p *diffPage) addHunk(a, b []string, hunk string) {
	header, body, _ := strings.Cut(hunk, "\n")
	var i, j, count int
	_, _ = fmt.Sscanf(header, "-%d,%d +%d,", &i, &count, &j) // The library has written it.
	// The header counts from 1, and has 0 for a version without lines.
	i = max(0, i-1)
	j = max(0, j-1)
	if n := len(p.Lines); n > 0 && p.Lines[n-1].BeforeLine < i {
		p.addRow(line{Kind: gap})
	}
	var marks strings.Builder
	for l := range strings.Lines(body) {
		marks.WriteByte(l[0])
	}
	for run := range strings.SplitAfterSeq(marks.String(), " ") {
		removedTo := i + strings.Count(run, "-")
		addedTo := j + strings.Count(run, "+")
		p.addDiffering(a[i:removedTo], b[j:addedTo], i, j)
		common := strings.Count(run, " ")
		p.addCommon(a, b, removedTo, addedTo, common)
		i = removedTo + common
		j = addedTo + common
	}
}

func (p *diffPage) addRow(l line) {
	if len(p.Lines) == maxDiffRows {
		p.HasMoreRows = true
		return
	}
	p.Lines = append(p.Lines, l)
}

// addCommon adds n common lines, which begin at a[i] and b[j].
func (p *diffPage) addCommon(a, b []string, i, j, n int) {
	for k := range n {
		p.addRow(line{
			Kind: same, BeforeClass: same, AfterClass: same, Before: a[i+k], BeforeLine: i + k + 1,
			After: b[j+k], AfterLine: j + k + 1,
		})
	}
}

// addDiffering appends the old and the new lines to the page, either side by side or one block after the other.
func (p *diffPage) addDiffering(oldLines, newLines []string, i, j int) {
	if !p.SideBySide {
		for n, text := range oldLines {
			p.addRow(line{Kind: removed, Before: text, BeforeLine: i + n + 1})
		}
		for n, text := range newLines {
			p.addRow(line{Kind: added, After: text, AfterLine: j + n + 1})
		}
		return
	}
	for n := range max(len(oldLines), len(newLines)) {
		var l line
		if n < len(oldLines) {
			l.Before = oldLines[n]
			l.BeforeLine = i + n + 1
			l.BeforeClass = removed
		}
		if n < len(newLines) {
			l.After = newLines[n]
			l.AfterLine = j + n + 1
			l.AfterClass = added
		}
		p.addRow(l)
	}
}

// indented splits a line into its indentation and its text, so that wrapped text keeps the indentation.
func indented(line string) [2]string {
	text := strings.TrimLeft(line, " ")
	return [2]string{line[:len(line)-len(text)], text}
}
