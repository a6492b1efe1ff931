package flagtext

import (
	"fmt"
	"regexp"
	"strings"
)

// An Item is one element of a list such as "24h,secrets#0".
type Item struct {
	// Text is the whole element, without surrounding blanks.
	Text string
	// Name is empty for a general value, such as 24h.
	Name  string
	Value string
}

// ParseItems splits a list of values, each with an optional name. Commas, semicolons or line breaks separate the elements,
// and # or = follows a name. It skips empty elements.
//
// It refuses a list in which a comma may stand inside a number, as in "/shop#1,5Gi".
func ParseItems(text string) (items []Item, _ error) {
	if m := splitNumber.FindStringSubmatch(text); m != nil {
		return nil, fmt.Errorf("%q looks like one number with a comma in it; write a decimal point, as in 1.5, "+
			"and no comma between thousands; if these are two elements, put a blank after the comma", m[1]+m[2])
	}
	for element := range strings.FieldsFuncSeq(text, func(r rune) bool { return strings.ContainsRune(",;\n", r) }) {
		item := Item{Text: strings.TrimSpace(element)}
		item.Value = item.Text
		if i := strings.IndexAny(item.Text, "#="); i == 0 {
			return nil, fmt.Errorf("%q lacks a name before the %c", item.Text, item.Text[0])
		} else if i > 0 {
			item.Name = strings.TrimSpace(item.Text[:i])
			item.Value = strings.TrimSpace(item.Text[i+1:])
		}
		if item.Text != "" {
			items = append(items, item)
		}
	}
	return items, nil
}

// splitNumber matches a number without a unit, a comma, and an element without a name that begins with a digit. After a
// name, 0 and large numbers are exempt, because lists such as "secrets#0,72h" and "/shop#1048576,5Gi" make sense.
var splitNumber = regexp.MustCompile(`(?:(?:^|[,;\n])\s*([0-9]+,[0-9][^#=,;\n]*)|[#=]\s*([1-9][0-9]{0,3},[0-9][^#=,;\n]*))(?:$|[,;\n])`)

// splitZero matches what splitNumber exempts, if the second element is a size.
var splitZero = regexp.MustCompile(`[^,;\s]+[#=]0,([0-9]+ ?[KMGTkmgt]i?[Bb]?)\s*(?:$|[,;])`)

// WarningsOfSizes describes the places in a list of sizes at which a comma may have been meant as a decimal point.
func WarningsOfSizes(text string) (warnings []string) {
	for _, m := range splitZero.FindAllStringSubmatch(text, -1) {
		warnings = append(warnings, fmt.Sprintf("%q is read as two elements, the size 0 and the general size %s; "+
			"write 0.%[2]s for a fraction, or put the general size first", strings.TrimRight(m[0], ",; "), m[1]))
	}
	return warnings
}
