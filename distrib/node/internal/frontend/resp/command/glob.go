package command

import "bytes"

// MatchGlob reports whether text matches a Redis pattern with *, ?, [...] and backslash escapes. It
// backtracks only to the latest star, so its time is at most the product of the lengths.
func MatchGlob(pattern, text []byte) bool {
	var afterStar, starText []byte // the rest of both at the latest star
	hasStar := false
	for {
		if len(pattern) > 0 && pattern[0] == '*' {
			pattern = pattern[1:]
			afterStar, starText, hasStar = pattern, text, true
			continue
		}
		if len(text) == 0 {
			return len(pattern) == 0
		}
		if rest, ok := matchByte(pattern, text[0]); ok {
			pattern, text = rest, text[1:]
			continue
		}
		if !hasStar {
			return false
		}
		starText = starText[1:]
		pattern, text = afterStar, starText
	}
}

// matchByte matches c against the first element of pattern, and returns the rest of the pattern.
func matchByte(pattern []byte, c byte) (rest []byte, ok bool) {
	switch {
	case len(pattern) == 0:
		return nil, false
	case pattern[0] == '[':
		return matchClass(pattern[1:], c)
	case pattern[0] == '\\' && len(pattern) > 1:
		return pattern[2:], pattern[1] == c
	}
	return pattern[1:], pattern[0] == '?' || pattern[0] == c
}

// matchClass is like matchByte for the part of a pattern that follows an opening bracket.
func matchClass(p []byte, c byte) (rest []byte, ok bool) {
	p, negated := bytes.CutPrefix(p, []byte("^"))
	for len(p) > 0 && p[0] != ']' {
		switch {
		case p[0] == '\\' && len(p) > 1:
			ok, p = ok || p[1] == c, p[2:]
		case len(p) > 2 && p[1] == '-':
			ok, p = ok || (min(p[0], p[2]) <= c && c <= max(p[0], p[2])), p[3:]
		default:
			ok, p = ok || p[0] == c, p[1:]
		}
	}
	return p[min(len(p), 1):], ok != negated
}

// LiteralPrefix returns the bytes with which every match of a pattern starts.
func LiteralPrefix(pattern []byte) []byte {
	if i := bytes.IndexAny(pattern, `*?[\`); i >= 0 {
		return pattern[:i]
	}
	return pattern
}
