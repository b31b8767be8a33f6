package chaos

import (
	"context"
	"errors"
	"strings"

	"github.com/redis/go-redis/v9"

	"github.com/cambiumdb/cambium/distrib/node/internal/testing/check"
)

// redisStore is a listStore on one node. It never repeats a command.
type redisStore struct{ *redis.Client }

func newRedisStore(addr string) redisStore {
	return redisStore{redis.NewClient(&redis.Options{Addr: addr, MaxRetries: -1, DialerRetries: 1})}
}

func redisOutcome(err error) check.Outcome {
	switch {
	case err == nil:
		return check.OK
	case errors.Is(err, redis.TxFailedErr), wasNotApplied(err):
		return check.Failed
	}
	return check.Unknown
}

func mget(c redis.Cmdable, keys []string) ([]string, error) {
	replies, err := c.MGet(context.Background(), keys...).Result()
	values := make([]string, len(replies))
	for i, reply := range replies {
		values[i], _ = reply.(string)
	}
	return values, err
}

func (s redisStore) snapshot(keys []string) ([]string, error) { return mget(s.Client, keys) }

// update uses WATCH, MGET and MULTI.
func (s redisStore) update(keys []string, change func([]string) []string) check.Outcome {
	ctx, outcome := context.Background(), check.Failed
	_ = s.Watch(ctx, func(tx *redis.Tx) error { // nothing is written after an error before MULTI
		values, err := mget(tx, keys)
		if err != nil {
			return err
		}
		_, err = tx.TxPipelined(ctx, func(p redis.Pipeliner) error {
			for i, value := range change(values) {
				if value != "" {
					p.Set(ctx, keys[i], value, 0)
				}
			}
			return nil
		})
		outcome = redisOutcome(err)
		return err
	}, keys...)
	return outcome
}

const transferScript = `redis.call('decrby', KEYS[1], ARGV[1])
redis.call('incrby', KEYS[2], ARGV[1])
return redis.call('incr', KEYS[3])`

// transfer uses a script for even amounts.
func (s redisStore) transfer(from, to, receipt string, amount int) check.Outcome {
	if amount%2 != 0 {
		return transferByUpdate(s, from, to, receipt, amount)
	}
	return redisOutcome(s.Eval(context.Background(), transferScript, []string{from, to, receipt}, amount).Err())
}

func (s redisStore) appendToAll(keys []string, element string) check.Outcome {
	_, err := s.TxPipelined(context.Background(), func(p redis.Pipeliner) error {
		for _, key := range keys {
			p.RPush(context.Background(), key, element)
		}
		return nil
	})
	return redisOutcome(err)
}

func (s redisStore) readLists(keys []string) (lists []string, err error) {
	cmds, err := s.TxPipelined(context.Background(), func(p redis.Pipeliner) error {
		for _, key := range keys {
			p.LRange(context.Background(), key, 0, -1)
		}
		return nil
	})
	for _, cmd := range cmds {
		lists = append(lists, strings.Join(append(cmd.(*redis.StringSliceCmd).Val(), ""), " "))
	}
	return lists, err
}
