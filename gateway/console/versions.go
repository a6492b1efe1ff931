package console

import (
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/pebbledash/pebbledash/gateway/historyclient"
	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/pkg/terminal"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/route"
)

const (
	// maxVersions limits how many versions of a key one page shows. maxVersionBytes roughly limits their total size.
	maxVersions     = 100
	maxVersionBytes = 16 << 20
)

// versionRow describes a version for display on a page.
type versionRow struct {
	Revision, Millis     int64
	Key, What, By, Notes string
	Agent, AuditID       string
	// IsStatus is set if nothing but the status has changed.
	IsStatus bool
	// Short is the key without kube-apiserver's prefix.
	Short string
	// X is the position on the timeline, from 0 to 1000.
	X int64
}

// Before returns the revision just before this version's.
func (r *versionRow) Before() int64 { return r.Revision - 1 }

func (c *console) rowOf(r *historyclient.Record) versionRow {
	return versionRow{
		Short: c.short(r.Key), Revision: r.Revision, Millis: r.Millis, Key: r.Key, What: r.What, IsStatus: r.OnlyStatus(),
		By: strings.NewReplacer(",", ", ", "(", " (").Replace(r.Byline()), Notes: r.Summary(),
		Agent: historyclient.UserAgents(r.Authors), AuditID: historyclient.AuditIDs(r.Authors),
	}
}

// isSecretKey reports whether a key belongs to the "secrets" resource.
func (c *console) isSecretKey(key []byte) bool {
	path, _ := c.Prefix.ResourceOf(key)
	return string(path) == "secrets"
}

// summarizeValue summarizes a value that is not an object. It never quotes a value that may be a Secret.
func (c *console) summarizeValue(key, value []byte) string {
	if c.isSecretKey(key) {
		return "no object"
	}
	return shorten(value)
}

// shorten truncates a value to one short line.
func shorten(value []byte) string {
	const most = 60
	text, cut := textOrHexDump(value[:min(len(value), most)])
	text, _, more := strings.Cut(text, "\n")
	if more || cut || len(value) > most {
		text += "…"
	}
	return text
}

type versionsPage struct {
	Key      string
	Folder   string
	Versions []versionRow // newest first
	Older    int64        // the revision at which the next, older page starts
	Head     *historypb.Head
	Now      bool // set if the page includes the current version
	Command  string
}

// versions builds the page that lists the versions of a key.
func (c *console) versions(r *http.Request) (string, any, error) {
	q := r.URL.Query()
	key := []byte(q.Get("key"))
	to, err := c.momentOf(q.Get("to"))
	if err != nil {
		return "", nil, err
	}
	p := versionsPage{Key: string(key), Folder: folderOf(string(key)), Now: to == member.Moment{}, Command: c.commandFor(string(key), "versions")}
	var last []*historypb.Version
	bytes, isCut := 0, false
	err = c.History(r.Context(), callerOf(r), &member.VersionsRequest{Key: key, To: to},
		func(h *historypb.Head) error { p.Head = h; return nil },
		func(v *historypb.Version) error {
			last = append(last, v)
			bytes += len(v.Value)
			// Keep one extra version, so that the oldest version on the page can be compared with its predecessor.
			for len(last) > maxVersions+1 || bytes > maxVersionBytes && len(last) > 2 {
				bytes -= len(last[0].Value)
				last, isCut = slices.Delete(last, 0, 1), true
			}
			return nil
		})
	if err != nil {
		return "", nil, err
	}
	before := historyclient.Describer{Plain: c.summarizeValue, Authors: c.Authors}
	for i, v := range last {
		if t := c.rowOf(before.Describe(v)); i > 0 || !isCut {
			p.Versions = append(p.Versions, t)
		}
	}
	if isCut {
		p.Older = last[0].Revision
	}
	placeOnTimeline(p.Versions)
	slices.Reverse(p.Versions)
	return "History of " + c.short(p.Key), p, nil
}

// placeOnTimeline sets each row's X position on the timeline.
func placeOnTimeline(all []versionRow) {
	if len(all) == 0 {
		return
	}
	first, last := all[0].Millis, all[len(all)-1].Millis
	for i := range all {
		all[i].X = int64(i+1) * 1000 / int64(len(all)+1) // Even spacing is the fallback if all times are equal or unknown.
		if last > first && first > 0 {
			all[i].X = max(0, all[i].Millis-first) * 1000 / (last - first)
		}
	}
}

func atFlag(revision int64) string { return "--at=" + strconv.FormatInt(revision, 10) }

// plainWord matches the words that need no quotes in a shell.
var plainWord = regexp.MustCompile(`^[A-Za-z0-9/._:=-]+$`)

// command returns a "pebbledash history" command line, quoted for a shell.
func (c *console) command(name string, args ...string) string {
	if prefix := c.Prefix.Join(""); prefix != route.DefaultEtcdPrefix {
		args = append(slices.Clip(args), "--etcd-prefix="+prefix)
	}
	return shell("pebbledash history "+name, args...)
}

// shell appends shell-quoted arguments to a command. It returns "" if an argument cannot be quoted.
func shell(text string, args ...string) string {
	for _, arg := range args {
		switch {
		case plainWord.MatchString(arg):
		case terminal.EscapeLine(arg) == arg:
			arg = "'" + strings.ReplaceAll(arg, "'", `'\''`) + "'"
		case strings.Contains(arg, "\x00") || strings.HasSuffix(arg, "\n"):
			return ""
		default:
			// Escape control characters. When they are pasted, a terminal acts on them even inside quotes.
			arg = `"$(printf '` + octal(arg) + `')"`
		}
		text += " " + arg
	}
	return text
}

// octal returns a printf(1) format string that prints s, using octal escapes.
func octal(s string) string {
	var format []byte
	for i := range len(s) {
		if plainWord.MatchString(s[i:i+1]) && (i > 0 || s[i] != '-') {
			format = append(format, s[i])
		} else {
			format = fmt.Appendf(format, `\%03o`, s[i])
		}
	}
	return string(format)
}

// commandFor returns a command line that runs the named subcommand on one key. It returns "" if the subcommand could
// misread the key, for example "-a" as a flag, or "/a/" as a prefix.
func (c *console) commandFor(key, name string, args ...string) string {
	if !strings.HasPrefix(key, "/") || strings.HasSuffix(key, "/") {
		return ""
	}
	return c.command(name, append([]string{key}, args...)...)
}

// versionAt returns the version of a key at a time or revision, or nil if the key did not exist then.
func (c *console) versionAt(r *http.Request, key []byte, t *pageMoment) (found *historypb.Version, err error) {
	err = c.History(r.Context(), callerOf(r), &member.VersionsRequest{Key: key, From: t.moment, To: t.moment, Few: true}, t.pin,
		func(v *historypb.Version) error { found = v; return nil })
	return found, err
}
