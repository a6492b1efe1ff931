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
)

const (
	// maxVersions is how many versions of a key a page shows, and maxVersionBytes about how
	// much of them is in memory.
	maxVersions     = 100
	maxVersionBytes = 16 << 20
)

// told is a version, as a page shows it.
type told struct {
	Revision, Millis     int64
	Key, What, By, Notes string
	Agent, AuditID       string
	// IsStatus says that nothing but a status has changed, or nothing at all.
	IsStatus bool
	// Short is the key without what begins the keys of all objects.
	Short string
	// X is where it is on the line of time, from 0 to 1000.
	X int64
}

// Before is the revision before it.
func (t *told) Before() int64 { return t.Revision - 1 }

func (c *console) tellOf(r *historyclient.Record) told {
	return told{
		Short: c.short(r.Key), Revision: r.Revision, Millis: r.Millis, Key: r.Key, What: r.What, IsStatus: r.OnlyStatus(),
		By: strings.NewReplacer(",", ", ", "(", " (").Replace(r.Byline()), Notes: r.Summary(),
		Agent: historyclient.UserAgents(r.Authors), AuditID: historyclient.AuditIDs(r.Authors),
	}
}

// isSecretKey says whether a key is where Secrets are.
func (c *console) isSecretKey(key []byte) bool {
	path, _ := c.Prefix.ResourceOf(key)
	return string(path) == "secrets"
}

// note says what a value is that is no object. What may be a secret is not in it.
func (c *console) note(key, value []byte) string {
	if c.isSecretKey(key) {
		return "no object"
	}
	return shorten(value)
}

// shorten keeps a value to what fits into a line.
func shorten(value []byte) string {
	const most = 60
	text, cut := plain(value[:min(len(value), most)])
	text, _, more := strings.Cut(text, "\n")
	if more || cut || len(value) > most {
		text += "…"
	}
	return text
}

type versionsPage struct {
	Key      string
	Folder   string
	Versions []told // the newest first
	Older    int64  // the revision to which the next page goes
	Head     *historypb.Head
	Now      bool // the newest version is among them
	Command  string
}

// versions shows what a key was.
func (c *console) versions(r *http.Request) (string, any, error) {
	q := r.URL.Query()
	key := []byte(q.Get("key"))
	to, err := c.momentOf(q.Get("to"))
	if err != nil {
		return "", nil, err
	}
	p := versionsPage{Key: string(key), Folder: folderOf(string(key)), Now: to == member.Moment{}, Command: commandFor(string(key), "versions")}
	var last []*historypb.Version
	bytes, isCut := 0, false
	err = c.History(r.Context(), callerOf(r), &member.VersionsRequest{Key: key, To: to},
		func(h *historypb.Head) error { p.Head = h; return nil },
		func(v *historypb.Version) error {
			last = append(last, v)
			bytes += len(v.Value)
			// One more than is shown says what the oldest has changed.
			for len(last) > maxVersions+1 || bytes > maxVersionBytes && len(last) > 2 {
				bytes -= len(last[0].Value)
				last, isCut = slices.Delete(last, 0, 1), true
			}
			return nil
		})
	if err != nil {
		return "", nil, err
	}
	before := historyclient.Past{Plain: c.note, Authors: c.Authors}
	for i, v := range last {
		if t := c.tellOf(before.Tell(v)); i > 0 || !isCut {
			p.Versions = append(p.Versions, t)
		}
	}
	if isCut {
		p.Older = last[0].Revision
	}
	place(p.Versions)
	slices.Reverse(p.Versions)
	return "History of " + c.short(p.Key), p, nil
}

// place puts versions on the line of time.
func place(all []told) {
	if len(all) == 0 {
		return
	}
	first, last := all[0].Millis, all[len(all)-1].Millis
	for i := range all {
		all[i].X = int64(i+1) * 1000 / int64(len(all)+1) // All are of one second, or of no known one.
		if last > first && first > 0 {
			all[i].X = max(0, all[i].Millis-first) * 1000 / (last - first)
		}
	}
}

func at(revision int64) string { return "--at=" + strconv.FormatInt(revision, 10) }

// plainWord is what no shell takes for anything else.
var plainWord = regexp.MustCompile(`^[A-Za-z0-9/._:=-]+$`)

// command returns a command of "pebbledash history" for a shell.
func command(name string, args ...string) string { return shell("pebbledash history "+name, args...) }

// shell appends arguments to a command, to be copied into a shell. It has printable
// characters only, because a terminal obeys pasted control characters even between quotes. It is
// empty if an argument can't be written so.
func shell(text string, args ...string) string {
	for _, arg := range args {
		switch {
		case plainWord.MatchString(arg):
		case terminal.Line(arg) == arg:
			arg = "'" + strings.ReplaceAll(arg, "'", `'\''`) + "'"
		case strings.Contains(arg, "\x00") || strings.HasSuffix(arg, "\n"):
			return ""
		default:
			arg = `"$(printf '` + octal(arg) + `')"`
		}
		text += " " + arg
	}
	return text
}

// octal returns a format for the shell's printf that prints s.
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

// commandFor returns a command about a key, empty for those that the command would take for something
// else.
func commandFor(key, name string, args ...string) string {
	if !strings.HasPrefix(key, "/") || strings.HasSuffix(key, "/") {
		return ""
	}
	return command(name, append([]string{key}, args...)...)
}

// versionAt returns what a key was at a moment, nil if it was not there.
func (c *console) versionAt(r *http.Request, key []byte, t *then) (found *historypb.Version, err error) {
	err = c.History(r.Context(), callerOf(r), &member.VersionsRequest{Key: key, From: t.moment, To: t.moment, Few: true}, t.begin,
		func(v *historypb.Version) error { found = v; return nil })
	return found, err
}
