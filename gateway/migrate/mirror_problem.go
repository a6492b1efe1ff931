package migrate

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	silentAdvice = "Check etcd, and the way to it. The mirror keeps trying, and serves what it has. " +
		`If etcd is lost for good, run "pebbledash mirror promote".`
	stoppedAdvice = `To make that copy the store, run "pebbledash mirror promote". ` +
		`To follow the new data instead, run "pebbledash mirror reset", which keeps the copy readable.`
	refusedAdvice = "Restart the mirror with the right --from-user or --from-cert. " +
		"Until then it admits nobody, because it cannot know the source's users."
	alarmAdvice    = `See "etcdctl alarm list" at the source.`
	returnedAdvice = "Two stores take writes. Stop that one for good, and point all clients to this one."
)

// A problem keeps a mirror from following its source well.
type problem struct {
	text, advice string
	// isStopped is set if a store answers, and does not continue the copy.
	isStopped bool
}

// A failure is the end of the last attempt at a URL.
type failure struct {
	url string
	err error
}

// isSilence reports whether the source has not answered.
func (f failure) isSilence() bool {
	code := status.Code(f.err)
	return code == codes.Unavailable || code == codes.DeadlineExceeded || errors.Is(f.err, errItself)
}

func (f failure) String() string { return f.url + ": " + plainText(f.err) }

// FormatTime returns a time as a mirror's messages show it.
func FormatTime(t time.Time) string { return t.UTC().Format("2006-01-02 15:04:05 UTC") }

// findProblem returns the problem that matters most, if any.
func (s *Mirror) findProblem(p position, notes mirrorNotes) problem {
	find := func(matches func(failure) bool) (failure, bool) {
		if i := slices.IndexFunc(p.failures, matches); i >= 0 {
			return p.failures[i], true
		}
		return failure{}, false
	}
	replaced, isReplaced := find(func(f failure) bool { return errors.Is(f.err, errRestored) })
	refused, isRefused := find(func(f failure) bool { return errors.Is(f.err, errRefused) })
	other, hasOther := find(func(f failure) bool { return !f.isSilence() })
	switch {
	case p.returnedURL != "":
		return problem{text: "the source of this promoted mirror is running again at " + p.returnedURL, advice: returnedAdvice}
	case s.IsPromoted():
		return problem{}
	case notes.IsEarlier:
		return problem{text: notes.EndReason}
	case notes.StopReason != "" && errors.As(replaced.err, new(stopError)):
		return stoppedProblem(plainText(replaced.err), p)
	case notes.StopReason != "":
		return stoppedProblem(notes.StopReason, p)
	case p.isSilent:
		return s.silence(p)
	case p.isConnected && len(p.settings.alarms) > 0:
		return problem{text: p.settings.warning(), advice: alarmAdvice}
	case p.isConnected && isReplaced && replaced.url != p.url:
		return problem{text: replaced.url + " leads to another cluster than the one that is mirrored", advice: "Correct --from."}
	case p.isConnected:
		return problem{text: p.settings.warning()}
	case isReplaced:
		return stoppedProblem(replaced.String(), p)
	case isRefused:
		return problem{text: refused.String(), advice: refusedAdvice}
	case hasOther:
		return problem{text: other.String(), advice: "The mirror keeps trying."}
	case len(p.failures) > 0 || s.cfg.Clock.Since(cmp.Or(p.answeredAt, s.startedAt)) > answerTimeout:
		return s.silence(p)
	}
	return problem{}
}

func stoppedProblem(text string, p position) problem {
	state := "The mirror keeps its copy, and serves it. "
	if p.users.GetOutdated() {
		state = "The mirror keeps its copy, but admits nobody, because the source has refused it. "
	}
	return problem{text: text, advice: state + stoppedAdvice, isStopped: true}
}

func (s *Mirror) silence(p position) problem {
	text := fmt.Sprintf("etcd at %s has not answered since %s",
		strings.Join(s.cfg.From.URLs, ", "), FormatTime(cmp.Or(p.answeredAt, s.startedAt)))
	if len(p.failures) > 0 && status.Code(p.failures[0].err) != codes.DeadlineExceeded {
		text += " (" + strings.TrimPrefix(plainText(p.failures[0].err), "source: ") + ")"
	}
	return problem{text: text, advice: silentAdvice}
}
