package terminal

import (
	"regexp"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"
)

// foldColumn is the column after which a string continues in the next line, at its next space.
const foldColumn = 80

// text writes a string in the plainest style that keeps its value. Further lines get the given indentation.
func (w *yamlWriter) text(s string, indent int, mayFold bool) {
	t := traitsOf(s)
	hasLines := strings.Contains(s, "\n")
	switch {
	case t.needsEscapes, hasLines && strings.HasSuffix(s, " "):
		w.doubleQuoted(s, indent, mayFold)
	case hasLines:
		w.block(s, indent)
	case t.hasSpaceAfterBreak, looksLikeOtherType(s):
		w.doubleQuoted(s, indent, mayFold)
	case t.hasBreak, hasSyntax(s):
		w.word("'")
		w.unescaped(s, indent, mayFold, true)
		w.put('\'')
	default:
		w.word("")
		w.unescaped(s, indent, mayFold, false)
	}
}

type textTraits struct{ needsEscapes, hasBreak, hasSpaceAfterBreak bool }

func traitsOf(s string) (t textTraits) {
	var prev rune
	for _, r := range s {
		t.needsEscapes = t.needsEscapes || !isPrintable(r) || (prev == ' ' && isBreak(r))
		t.hasBreak = t.hasBreak || isBreak(r)
		t.hasSpaceAfterBreak = t.hasSpaceAfterBreak || (r == ' ' && isBreak(prev))
		prev = r
	}
	return t
}

func isBreak(r rune) bool {
	return r == '\n' || r == '\r' || r == '\u0085' || r == '\u2028' || r == '\u2029'
}

func isPrintable(r rune) bool {
	return (' ' <= r && r <= '~') || r == '\n' || ('\u00a0' <= r && r <= '\ufffd' && r != '\ufeff')
}

// hasSyntax reports whether a parser would take a part of s for YAML's own signs. REQUIRES: s is not empty.
func hasSyntax(s string) bool {
	return strings.IndexByte(" #,[]{}&*!|>'\"%@`", s[0]) >= 0 ||
		((s[0] == '-' || s[0] == '?') && (len(s) == 1 || s[1] == ' ')) ||
		strings.HasPrefix(s, "---") || strings.HasPrefix(s, "...") ||
		strings.HasSuffix(s, " ") || strings.HasSuffix(s, ":") || strings.Contains(s, ": ") || strings.Contains(s, " #")
}

var (
	decimalPattern = regexp.MustCompile(`^[-+]?(\.\d+|\d+(\.\d*)?)([eE][-+]?\d+)?$`)
	base60Pattern  = regexp.MustCompile(`^[-+]?\d[\d_]*(:[0-5]?\d)+(\.[\d_]*)?$`)
)

// looksLikeOtherType reports whether a parser of YAML 1.1 would read s without quotes as something else than a string.
func looksLikeOtherType(s string) bool {
	switch s {
	case "", "~", "null", "Null", "NULL", "true", "True", "TRUE", "false", "False", "FALSE",
		"y", "Y", "yes", "Yes", "YES", "n", "N", "no", "No", "NO", "on", "On", "ON", "off", "Off", "OFF",
		".nan", ".NaN", ".NAN", ".inf", ".Inf", ".INF", "+.inf", "+.Inf", "+.INF", "-.inf", "-.Inf", "-.INF":
		return true
	}
	if s[0] == '.' {
		return isFloat(s)
	}
	if strings.IndexByte("+-0123456789", s[0]) < 0 {
		return false
	}
	if isTimestamp(s) || (strings.Contains(s, ":") && base60Pattern.MatchString(s)) {
		return true
	}
	s = strings.ReplaceAll(s, "_", "")
	if digits, isBinary := strings.CutPrefix(s, "0b"); isBinary {
		if _, err := strconv.ParseInt(digits, 2, 64); err == nil { // The library accepts a sign after the prefix.
			return true
		}
	}
	return isInteger(s) || (decimalPattern.MatchString(s) && isFloat(s))
}

func isFloat(s string) bool {
	_, err := strconv.ParseFloat(s, 64)
	return err == nil
}

func isInteger(s string) bool {
	_, err := strconv.ParseInt(s, 0, 64)
	if err != nil {
		_, err = strconv.ParseUint(s, 0, 64)
	}
	return err == nil
}

func isTimestamp(s string) bool {
	if !strings.HasPrefix(s[min(len(s), len("2006")):], "-") {
		return false
	}
	layout := "2006-1-2"
	if i := strings.IndexAny(s, "Tt"); i >= 0 {
		layout += s[i:i+1] + "15:4:5.999999999Z07:00"
	} else if strings.Contains(s, " ") {
		layout += " 15:4:5.999999999"
	}
	_, err := time.Parse(layout, s)
	return err == nil
}

// foldsAt reports whether the line should end instead of s[i]. Only the first space of a run between words qualifies.
func (w *yamlWriter) foldsAt(s string, i int) bool {
	return s[i] == ' ' && w.column > foldColumn && i > 0 && i < len(s)-1 && s[i-1] != ' '
}

// unescaped writes the characters of a string in any style but double quotes.
func (w *yamlWriter) unescaped(s string, indent int, mayFold, doublesQuotes bool) {
	for i, r := range s {
		switch {
		case w.isFull():
			return
		case isBreak(r):
			w.lineBreak(r)
		case mayFold && w.foldsAt(s, i) && s[i+1] != ' ':
			w.startLine(indent)
		default:
			if w.column == 0 && !w.isAfterSpace { // A line break came before.
				w.startLine(indent)
			}
			if doublesQuotes && r == '\'' {
				w.put(r)
			}
			w.put(r)
		}
	}
}

// block writes a string of several lines. Its header tells how the string begins and ends.
func (w *yamlWriter) block(s string, indent int) {
	w.word("|")
	if first, _ := utf8.DecodeRuneInString(s); first == ' ' || isBreak(first) {
		w.put('0' + yamlIndent)
	}
	last, size := utf8.DecodeLastRuneInString(s)
	if beforeLast, _ := utf8.DecodeLastRuneInString(s[:len(s)-size]); !isBreak(last) {
		w.put('-')
	} else if len(s) == size || isBreak(beforeLast) {
		w.put('+')
	}
	w.lineBreak('\n')
	w.unescaped(s, indent, false, false)
}

func (w *yamlWriter) doubleQuoted(s string, indent int, mayFold bool) {
	w.word(`"`)
	escapesAll := strings.HasPrefix(s, "\ufeff") // So does the library.
	for i, r := range s {
		switch {
		case w.isFull():
			return
		case escapesAll, !isPrintable(r), isBreak(r), r == '"', r == '\\':
			w.escape(r)
		case mayFold && w.foldsAt(s, i):
			w.startLine(indent)
			if s[i+1] == ' ' {
				w.put('\\')
			}
		default:
			w.put(r)
		}
	}
	w.put('"')
}

func (w *yamlWriter) escape(r rune) {
	const (
		named   = "\x00\a\b\t\n\v\f\r\x1b\"\\\u0085\u00a0\u2028\u2029"
		letters = `0abtnvfre"\N_LP`
	)
	w.put('\\')
	digits := 8
	switch i := strings.IndexRune(named, r); {
	case i >= 0:
		w.put(rune(letters[utf8.RuneCountInString(named[:i])]))
		return
	case r <= 0xff:
		w.put('x')
		digits = 2
	case r <= 0xffff:
		w.put('u')
		digits = 4
	default:
		w.put('U')
	}
	for shift := 4 * (digits - 1); shift >= 0; shift -= 4 {
		w.put(rune("0123456789ABCDEF"[(r>>shift)&0xf]))
	}
}
