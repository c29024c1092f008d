# A removed member cannot open its directory again. Set that aside, so that the node joins as a new member.
# A pod that was ready before stays out: its removal is the first step of scaling down.
set -eu
was_ready=/run/larder/was-ready
if [ -e "$LARDER_DATA_DIR/REMOVED" ] && [ ! -e $was_ready ]; then
    aside=$LARDER_DATA_DIR-removed-$(date --utc +%Y%m%dT%H%M%SZ)
    mv --no-target-directory "$LARDER_DATA_DIR" "$aside"
    echo "this member was removed; its data is now in $aside, which you can delete once it has joined again" >&2
fi
if [ ! -e $was_ready ]; then
    # A member that was just removed can seem ready for two seconds.
    count=0
    while [ $count -lt 5 ]; do
        count=$((count + 1))
        curl --silent --fail --noproxy '*' --output /dev/null http://127.0.0.1:9121/health/ready || count=0
        sleep 1
    done && touch $was_ready &
fi
exec larder
